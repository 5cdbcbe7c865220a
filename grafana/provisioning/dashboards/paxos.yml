# Install in /etc/grafana/provisioning/dashboards, and copy grafana/dashboards to the path below.
apiVersion: 1

providers:
  - name: paxos
    type: file
    allowUiUpdates: false # The repository is the source of truth.
    disableDeletion: false
    updateIntervalSeconds: 30
    options:
      path: /var/lib/grafana/dashboards
      foldersFromFilesStructure: true
