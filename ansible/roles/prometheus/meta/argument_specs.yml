---
argument_specs:
  main:
    short_description: Install Prometheus and Alertmanager, or add rules and targets to an existing server.
    options:
      prometheus_install_method:
        type: str
        choices: [package, standalone, existing]
        description: Whether to install the distribution's packages, run a server for this cluster only, or add files for an existing one.
      prometheus_archive:
        type: str
        description: With the standalone method, the URL or the path on the controller of the release archive.
      prometheus_checksum:
        type: str
        description: Checksum of the archive, in the form sha256:DIGEST or sha256:URL.
      prometheus_binary:
        type: str
        description: With the standalone method, the path of a program on the host to run instead of the archive's.
      prometheus_controller_port:
        type: int
        description: Port on which Prometheus scrapes the controller's benchmarks, directly or through the SSH tunnel.
      prometheus_listen_address:
        type: str
        choices: ["0.0.0.0", "127.0.0.1"]
        description: Address that Prometheus listens on, either 127.0.0.1 or 0.0.0.0. Anyone who can connect can read all metrics.
      prometheus_port:
        type: int
        description: Port that Prometheus listens on.
      prometheus_retention:
        type: str
        description: How long to keep samples.
      prometheus_retention_size:
        type: str
        description: Size above which the oldest samples are deleted. A packaged server always keeps the last three hours.
      prometheus_extra_scrape_configs:
        type: list
        elements: dict
        description: Additional scrape jobs, in the format of scrape_configs in prometheus.yml.
      prometheus_runbook_url:
        type: str
        description: URL of your own copy of docs/runbooks.md. By default, alerts link to the copy that Prometheus serves.
      prometheus_alert_webhook:
        type: str
        description: URL to which Alertmanager posts warnings and critical alerts. It is treated as a secret.
      prometheus_alertmanager_enabled:
        type: bool
        description: With the standalone method, whether to run Alertmanager even without prometheus_alert_webhook.
      prometheus_alertmanager_archive:
        type: str
        description: With the standalone method, the URL or the path on the controller of Alertmanager's release archive.
      prometheus_alertmanager_checksum:
        type: str
        description: Checksum of that archive, in the form sha256:DIGEST or sha256:URL.
      prometheus_alertmanager_binary:
        type: str
        description: With the standalone method, the path of an Alertmanager on the host to run instead of the archive's.
      prometheus_alertmanager_listen_address:
        type: str
        choices: ["0.0.0.0", "127.0.0.1"]
        description: Address that Alertmanager listens on, either 127.0.0.1 or 0.0.0.0. Anyone who can connect can silence alerts.
      prometheus_alertmanager_port:
        type: int
        description: Port that Alertmanager listens on.
      prometheus_alertmanager_config:
        type: raw # a path; a list is another role's value, and is ignored
        description: Alertmanager configuration on the controller. The default has no receiver other than prometheus_alert_webhook.
      prometheus_user:
        type: str
        description: User that an existing server runs as.
      prometheus_group:
        type: str
        description: Group that an existing server runs as. Its members can read the client key.
      prometheus_source_dir:
        type: path
        description: Directory on the controller that contains prometheus.yml and the rules.
