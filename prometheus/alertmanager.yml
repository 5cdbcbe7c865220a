# Alertmanager configuration. It groups alerts by cluster and inhibits those caused by a more severe alert.
# deploy.yml adds a route to prometheus_alert_webhook. For other notifications, add settings to the receiver on-call in a
# copy of this file. Keep passwords in separate files (`auth_password_file`).

route:
  receiver: screen
  group_by: [cluster]
  group_wait: 5s
  group_interval: 30s
  repeat_interval: 4h
  routes:
    - receiver: on-call
      matchers: ['severity=~"warning|critical"']

receivers:
  - name: screen # Sends no notification. Alertmanager and the dashboards still show the alert.
  - name: on-call
    # webhook_configs:
    #   - url: http://127.0.0.1:8080/wake

inhibit_rules:
  - source_matchers: ['alertname="PaxosQuorumLost"']
    target_matchers: ['alertname=~"PaxosNoLeader|PaxosCommitStalled|PaxosClientLatencyHigh"']
    equal: [cluster]
  - source_matchers: ['alertname="PaxosWritesRefused"']
    target_matchers: ['alertname="PaxosCommitStalled"']
    equal: [cluster]
  - source_matchers: ['alertname="PaxosNoLeader"']
    target_matchers: ['alertname=~"PaxosCommitStalled|PaxosClientLatencyHigh"']
    equal: [cluster]
  - source_matchers: ['alertname=~"PaxosNodeDown|PaxosNodeIsolated"']
    target_matchers: ['alertname=~"PaxosReplicaLagging|PaxosFsyncSlow|PaxosReactorBlocked"']
    equal: [cluster, node]
