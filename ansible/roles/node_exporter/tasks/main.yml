---
- name: Node exporter
  when: node_exporter_enabled | bool
  block:
    - name: Install node-exporter
      ansible.builtin.import_role:
        name: cluster
        tasks_from: packages
      vars:
        cluster_packages: [prometheus-node-exporter]

    - name: Write its arguments
      ansible.builtin.import_role:
        name: cluster
        tasks_from: files
      vars:
        cluster_files:
          - path: /etc/default/prometheus-node-exporter
            content: |
              # Written by ansible/deploy.yml.
              ARGS="--web.listen-address={{ ansible_host | default(inventory_hostname) | place(node_exporter_port) }}"
            notify: Restart node-exporter

    - name: Start it, and at every boot
      ansible.builtin.systemd_service:
        name: prometheus-node-exporter.service
        enabled: true
        state: started
      when: not ansible_check_mode
