"""A world of machines: those of an inventory, where ansible/deploy.yml has put nodes."""
