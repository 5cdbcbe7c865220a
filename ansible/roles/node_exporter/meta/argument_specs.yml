---
argument_specs:
  main:
    short_description: Install the Prometheus node exporter.
    options:
      node_exporter_enabled:
        type: bool
        description: Whether this host has a node exporter for Prometheus to scrape.
      node_exporter_anonymous:
        type: bool
        description: Whether the exporter of a TLS cluster serves plain HTTP to anyone. Set it in the inventory, where the prometheus role sees it.
      node_exporter_install_method:
        type: str
        choices: [package, standalone, existing]
        description: Whether to install the distribution's package, run an exporter for this cluster only, or scrape an existing one.
      node_exporter_archive:
        type: str
        description: With the standalone method, the URL or the path on the controller of the release archive.
      node_exporter_checksum:
        type: str
        description: Checksum of the archive, in the form sha256:DIGEST or sha256:URL.
      node_exporter_binary:
        type: str
        description: With the standalone method, the path of a program on the host to run instead of the archive's.
      node_exporter_listen_address:
        type: str
        description: Address to listen on. Prometheus always connects to the inventory address.
      node_exporter_port:
        type: int
        description: Port that the node exporter listens on.
