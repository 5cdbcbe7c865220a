# A copy of grafana/provisioning/datasources/paxos.yml that points to the Prometheus container.
apiVersion: 1

datasources:
  - name: Paxos Prometheus
    uid: paxos-prometheus
    type: prometheus
    access: proxy
    url: http://prometheus:9090
    editable: false
    jsonData:
      httpMethod: POST
      timeInterval: 1s
