---
- name: Restart Grafana
  paxos.twisted.paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ grafana_unit }}"
    state: restarted
  when: grafana_has_service
