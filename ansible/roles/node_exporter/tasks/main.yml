---
- name: Run the preflight checks
  ansible.builtin.include_tasks: preflight.yml
  when: node_exporter_inspection is not defined

- name: Deploy the node exporter
  ansible.builtin.include_tasks: "{{ node_exporter_install_method }}.yml"
  when: node_exporter_is_managed or node_exporter_is_standalone
