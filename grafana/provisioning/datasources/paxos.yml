# Install in /etc/grafana/provisioning/datasources. Do not change the UID: every panel refers to it.
apiVersion: 1

datasources:
  - name: Paxos Prometheus
    uid: paxos-prometheus
    type: prometheus
    access: proxy
    url: http://127.0.0.1:9090 # Prometheus runs on the same machine
    editable: false
    jsonData:
      httpMethod: POST
      timeInterval: 1s # the scrape interval; $__rate_interval is four times as long
