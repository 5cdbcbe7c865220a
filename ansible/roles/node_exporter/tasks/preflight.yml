---
- name: Check for another node exporter
  when: node_exporter_is_managed
  block:
    - name: Inspect the host
      ansible.builtin.import_tasks: inspect.yml

    - name: Refuse to reconfigure an existing node exporter
      ansible.builtin.fail:
        msg: >-
          {{ inventory_hostname }} has a node exporter that this role did not install
          (found {{ node_exporter_state.foreign_installation | join(', ') }}). It was not changed.
          Set node_exporter_install_method=existing to scrape it as it is.
      when: node_exporter_state.foreign_installation | length > 0
