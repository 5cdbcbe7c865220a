---
# Configure Alertmanager, or remove a standalone one that is no longer needed.
- name: Write Alertmanager's configuration
  paxos.twisted.paxos_files:
    files:
      - path: "{{ prometheus_alertmanager_directory }}/alertmanager.yml"
        secret: "{{ lookup('ansible.builtin.template', 'alertmanager.yml.j2') }}"
        group: "{{ prometheus_group }}"
        mode: "0640"
        backup: true
        validate: "{{ prometheus_amtool }} check-config %s"
  when: prometheus_has_alertmanager
  notify: Restart Alertmanager # A reload could give the webhook's URL to a process whose log is not yet filtered.

- name: Write the standalone Alertmanager's unit
  paxos.twisted.paxos_files:
    files:
      - {path: "{{ prometheus_alertmanager_directory }}/data", state: directory, owner: "{{ prometheus_user }}", mode: "0700"}
      - "{{ cluster_machine.facts | paxos.twisted.owner_check_file }}"
      - "{{ prometheus_alertmanager_wrapper }}"
      - "{{ prometheus_alertmanager_service | paxos.twisted.unit_file(cluster_machine.facts) }}"
  when: prometheus_is_standalone and prometheus_has_alertmanager
  notify: Restart Alertmanager

- name: Remove the standalone Alertmanager
  when: "'paxos-alertmanager' in cluster_machine.facts.units and not (prometheus_is_standalone and prometheus_has_alertmanager)"
  block:
    - name: Stop and disable the standalone Alertmanager
      paxos.twisted.paxos_service:
        layout: "{{ cluster_layout }}"
        name: "{{ cluster_layout.units['paxos-alertmanager'] }}"
        enabled: false
        state: stopped

    - name: Remove the standalone Alertmanager's configuration and unit
      paxos.twisted.paxos_files:
        files:
          - {path: "{{ cluster_layout.monitoring_dir }}/alertmanager/alertmanager.yml", state: absent}
          - {path: "{{ cluster_layout.monitoring_dir }}/alertmanager/alertmanager.yml~", state: absent}
          - {path: "{{ cluster_layout.unit_dir }}/{{ cluster_layout.units['paxos-alertmanager'] }}", state: absent}
