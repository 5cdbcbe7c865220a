---
- name: Check that the cluster can use the node exporter package
  ansible.builtin.fail:
    msg: >-
      The node exporter package on {{ inventory_hostname }}
      {{ 'serves cluster ' ~ node_exporter_owner if node_exporter_owner else 'cannot be installed without root and apt' }}.
      No changes were made. Set node_exporter_install_method=standalone to run a server for this cluster.
  when: node_exporter_is_managed and (node_exporter_owner | length > 0 or not cluster_machine.facts.can_install_packages)

- name: Check that the node exporter can listen on the host's address
  ansible.builtin.fail:
    msg: "{{ inventory_hostname }}: {{ cluster_machine.facts | paxos.twisted.bind_problems | first }}. No changes were made."
  when:
    - cluster_machine.facts | paxos.twisted.bind_problems | length > 0
    - node_exporter_is_managed or node_exporter_is_standalone
    - node_exporter_listen_address == cluster_host.address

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

- name: Check the version of the node exporter package
  ansible.builtin.include_role:
    name: paxos.twisted.cluster
    tasks_from: preflight_package
  vars:
    cluster_packaged_service: node_exporter
  when: node_exporter_is_managed and not node_exporter_state.installed and node_exporter_package_state in ['unknown', 'too old']

- name: Check the standalone node exporter
  ansible.builtin.include_role:
    name: paxos.twisted.cluster
    tasks_from: preflight_program
  vars:
    cluster_archive: "{{ node_exporter_program }}"
  when: node_exporter_is_standalone
