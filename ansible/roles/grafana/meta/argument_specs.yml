---
argument_specs:
  main:
    short_description: Install Grafana and provision the cluster's data source and dashboards.
    options:
      grafana_install_method:
        type: str
        choices: [repo, auto, file, standalone, existing, none]
        description: How to install Grafana. The role's README describes each method.
      grafana_archive:
        type: str
        description: With the standalone method, the URL or the path on the controller of the release archive.
      grafana_checksum:
        type: str
        description: Checksum of the archive, in the form sha256:DIGEST or sha256:URL.
      grafana_binary:
        type: str
        description: With the standalone method, the path of a program on the host to run instead of the archive's.
      grafana_package_file:
        type: str
        description: Path of a .deb on the controller, for the file method.
      grafana_version:
        type: str
        description: Version to install from the repository, and to keep during upgrades. Wildcards are allowed. A newer installed version stays.
      grafana_repo:
        type: str
        description: URL of Grafana's apt repository or a mirror.
      grafana_repo_key:
        type: str
        description: URL of the repository's signing key.
      grafana_listen_address:
        type: str
        description: IP address to listen on.
      grafana_port:
        type: int
        description: Port that Grafana listens on.
      grafana_root_url:
        type: str
        description: URL at which browsers reach Grafana. Shared links start with it.
      grafana_admin_password_file:
        type: path
        description: File on the controller that holds the admin password. It is generated if missing.
      grafana_anonymous:
        type: bool
        description: Whether visitors can view dashboards and query metrics without logging in.
      grafana_config_dir:
        type: path
        description: Grafana's configuration directory.
      grafana_prometheus_url:
        type: str
        description: URL at which Grafana reaches Prometheus.
      grafana_dashboards:
        type: raw # a path; a list is another role's value, and is ignored
        description: Directory of dashboards on the controller. Subdirectories become Grafana folders.
