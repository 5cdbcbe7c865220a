---
- name: Restart Prometheus
  ansible.builtin.systemd_service:
    name: prometheus.service
    state: restarted
  when: not ansible_check_mode

- name: Reload Prometheus
  ansible.builtin.systemd_service:
    name: prometheus.service
    state: reloaded
  when: prometheus_is_managed and not ansible_check_mode

- name: Restart Alertmanager
  ansible.builtin.systemd_service:
    name: prometheus-alertmanager.service
    state: restarted
  when: not ansible_check_mode

- name: Reload Alertmanager
  ansible.builtin.systemd_service:
    name: prometheus-alertmanager.service
    state: reloaded
  when: not ansible_check_mode

- name: Restart paxos-targets
  ansible.builtin.systemd_service:
    name: paxos-targets.service
    state: restarted
    daemon_reload: true
  when: not ansible_check_mode
