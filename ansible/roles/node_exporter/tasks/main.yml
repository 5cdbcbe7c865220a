---
- name: Run the preflight checks
  ansible.builtin.include_tasks: preflight.yml
  when: node_exporter_inspection is not defined

- name: Deploy the node exporter
  ansible.builtin.include_tasks: "{{ node_exporter_install_method }}.yml"
  when: node_exporter_is_managed or node_exporter_is_standalone

- name: Restrict access to the node exporter
  ansible.builtin.include_tasks: tls.yml
  when: node_exporter_is_private

- name: Apply the changes
  ansible.builtin.meta: flush_handlers

- name: Enable and start the node exporter
  paxos.twisted.paxos_service:
    layout: "{{ cluster_layout }}"
    name: "{{ node_exporter_unit }}"
    enabled: true
    state: started
  when: node_exporter_is_managed or node_exporter_is_standalone

- name: Remove superseded versions of the node exporter
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop: "{{ node_exporter_program | paxos.twisted.superseded_archives(cluster_machine.facts) }}"
  when: node_exporter_is_standalone
