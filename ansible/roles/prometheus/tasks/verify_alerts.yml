---
- name: Check that alerts are delivered
  paxos.twisted.paxos_alertmanager:
    port: "{{ prometheus_alertmanager_port }}"
    prometheus_port: "{{ prometheus_port }}"
    config: "{{ prometheus_alertmanager_directory }}/alertmanager.yml"
    journal: "{{ cluster_layout.journal + ['--lines=200', '--unit=' ~ prometheus_alertmanager_unit] }}"
    webhook: "{{ prometheus_webhook }}"
    alert:
      # A deployment's test has no cluster label, so it passes while the cluster is silenced for maintenance.
      labels: "{{ prometheus_test_labels | default({}) }}"
      annotations:
        summary: This is a test of the alerts of cluster {{ cluster_name }}
        description: No action is needed.
        runbook_url: "{{ prometheus_runbook_url or prometheus_link ~ prometheus_runbook_path }}#paxostestalert"
      generatorURL: "{{ prometheus_link }}/"
  when: prometheus_has_alertmanager and not ansible_check_mode
