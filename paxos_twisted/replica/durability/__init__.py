"""The rules that keep a node from acting on state that is not on its disk, or that it has lost."""
