"""The experiment backend for hosts deployed with `ansible/deploy.yml`."""
