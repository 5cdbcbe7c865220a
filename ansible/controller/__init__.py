"""Code that several action plugins share. It runs only on the controller."""
