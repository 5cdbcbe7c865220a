"""The components that a node builds anew for each membership epoch, and the handover between them."""
