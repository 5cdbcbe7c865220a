---
# The playbooks need only ansible-core.
collections: []
