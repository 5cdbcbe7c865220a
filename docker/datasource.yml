# grafana/provisioning/datasources/paxos.yml with the address that Prometheus has among the containers.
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
