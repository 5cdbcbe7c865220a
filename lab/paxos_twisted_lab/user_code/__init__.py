"""The loading and the isolated execution of the Python files that users give to the lab."""
