---
- name: Install the node exporter
  ansible.builtin.include_role:
    name: paxos.twisted.cluster
    tasks_from: install_program
  vars:
    cluster_archive: "{{ node_exporter_program }}"

- name: Write the node exporter's unit
  paxos.twisted.paxos_files:
    files:
      - {path: "{{ cluster_layout.monitoring_dir }}", state: directory}
      - {path: "{{ cluster_layout.monitoring_dir }}/node-exporter", state: directory}
      - "{{ cluster_machine.facts | paxos.twisted.owner_check_file }}"
      - "{{ node_exporter_service | paxos.twisted.unit_file(cluster_machine.facts) }}"
  vars:
    node_exporter_service:
      name: paxos-node-exporter
      description: Node exporter for Paxos-Twisted cluster {{ cluster_name }}
      argv: >-
        {{ [node_exporter_executable, '--collector.textfile.directory=' ~ cluster_layout.monitoring_dir ~ '/node-exporter'] + node_exporter_flags }}
      system_settings: {User: "{{ cluster_layout.monitoring_account }}"}
      is_permanent: true
  notify: Restart the node exporter
