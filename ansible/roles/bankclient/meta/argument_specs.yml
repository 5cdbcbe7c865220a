---
argument_specs:
  main:
    short_description: Configure the client programs and paxosctl.
    options:
      bankclient_user:
        type: str
        description: Existing account that owns the operator certificate on this host.
      bankclient_metrics_port:
        type: int
        description: Port on which a running benchmark exports its metrics to Prometheus.
