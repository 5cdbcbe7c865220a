"""The table of every feature through every interface, on a small input and on one that is ten times as large."""
