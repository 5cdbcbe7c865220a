"""The command-line clients and their benchmark mode."""
