---
# destroy.yml removes a standalone exporter together with the cluster's other units.
- name: Skip a package that cannot be this cluster's
  ansible.builtin.meta: end_role
  when: not cluster_machine.facts.can_install_packages or node_exporter_owner | length > 0

- name: Inspect the host
  ansible.builtin.import_tasks: inspect.yml

- name: Remove the node exporter that this role installed
  when: node_exporter_install_method == 'package' and node_exporter_state.managed and node_exporter_state.installed
  block:
    - name: Stop and disable the node exporter
      ansible.builtin.systemd_service:
        name: prometheus-node-exporter.service
        enabled: false
        state: stopped

    - name: Purge the node exporter package
      paxos.twisted.paxos_apt:
        name: prometheus-node-exporter
        state: absent
        purge: true
      when: destroy_packages | default(false) | bool

- name: Remove the node exporter's key and systemd override
  paxos.twisted.paxos_remove:
    directories:
      - {path: "{{ node_exporter_package_tls_dir }}", files: [ca.crt, server.pem, web.yml]}
      - {path: "{{ node_exporter_override_file | dirname }}", files: ["{{ node_exporter_override_file | basename }}"]}
  when: node_exporter_install_method == 'package' and node_exporter_state.managed
