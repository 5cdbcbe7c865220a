---
- name: Apply pending restarts and reloads
  ansible.builtin.meta: flush_handlers

- name: Enable and start the monitoring services
  ansible.builtin.systemd_service:
    name: "{{ item }}.service"
    enabled: true
    state: started
  loop: >-
    {{ (['prometheus', 'prometheus-alertmanager'] if prometheus_is_managed else [])
       + (['paxos-targets'] if inventory_hostname in groups['clients'] else []) }}
  when: not ansible_check_mode
