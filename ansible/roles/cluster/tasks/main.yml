---
# Other roles depend on this one for its variables. Its tasks are included with tasks_from; see README.md.
