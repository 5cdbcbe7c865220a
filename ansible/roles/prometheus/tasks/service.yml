---
- name: Reload or restart what has changed
  ansible.builtin.meta: flush_handlers

- name: Start them, and at every boot
  ansible.builtin.systemd_service:
    name: "{{ item }}.service"
    enabled: true
    state: started
  loop: [prometheus, prometheus-alertmanager]
  when: not ansible_check_mode or 'prometheus-alertmanager' in cluster_machine.facts.packages

- name: Start paxos-targets, and at every boot
  ansible.builtin.systemd_service:
    name: paxos-targets.service
    enabled: true
    state: started
  when: inventory_hostname in groups['clients'] and not ansible_check_mode
