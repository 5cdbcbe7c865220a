"""The types of rows, keys, arguments, results and events, and the checks of their values."""
