---
argument_specs:
  main:
    short_description: Install the Prometheus node exporter.
    options:
      node_exporter_enabled:
        type: bool
        description: Whether this host has a node exporter for Prometheus to scrape.
      node_exporter_install_method:
        type: str
        choices: [package, existing]
        description: Whether to install the distribution's package, or to scrape an existing exporter without changing it.
      node_exporter_listen_address:
        type: str
        description: Address to listen on. Prometheus always connects to the inventory address.
      node_exporter_port:
        type: int
        description: Port that the node exporter listens on.
