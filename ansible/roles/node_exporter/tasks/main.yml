---
- name: Run the preflight checks
  ansible.builtin.include_tasks: preflight.yml
  when: node_exporter_is_managed and node_exporter_inspection.stdout is not defined

- name: Deploy the node exporter
  when: node_exporter_is_managed
  block:
    # This comes first because the package starts the service, by default on every interface.
    - name: Write the node exporter's command-line flags
      ansible.builtin.copy:
        dest: /etc/default/prometheus-node-exporter
        content: |
          # Written by ansible/deploy.yml.
          ARGS="--web.listen-address={{ node_exporter_listen_address | host_port(node_exporter_port) }}"
        owner: root
        group: root
        mode: "0644"
      notify: Restart the node exporter

    - name: Install the node exporter
      ansible.builtin.apt:
        name: prometheus-node-exporter
        install_recommends: false
        update_cache: true
      when: not node_exporter_state.installed and not ansible_check_mode

    - name: Enable and start the node exporter
      ansible.builtin.systemd_service:
        name: prometheus-node-exporter.service
        enabled: true
        state: started
      when: not ansible_check_mode
