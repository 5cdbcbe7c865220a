---
# Remove the cluster, including all data, the clients and the monitoring configuration. This cannot be undone.
# NAME is the inventory's cluster_name. Nothing is removed if a host belongs to a cluster with another name or CA.
#
#   ansible-playbook destroy.yml -e confirm=NAME
#   ansible-playbook destroy.yml -e confirm=NAME -e destroy_packages=yes   also purge the monitoring packages

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_strict: false

- name: Confirm the removal
  hosts: all
  gather_facts: false
  tasks:
    - name: Require the cluster's name as confirmation
      ansible.builtin.assert:
        that: confirm | default('') | string == cluster_name | default('lab') | string
        quiet: true
        fail_msg: >-
          This removes the cluster and all its data from {{ ansible_play_hosts_all | join(', ') }}.
          No changes were made. To proceed, pass the cluster's name: -e confirm={{ cluster_name | default('lab') }}
      run_once: true

- name: Check the hosts
  ansible.builtin.import_playbook: check_hosts.yml
  vars:
    preflight_strict: false

- name: Remove current and former nodes
  hosts: all
  gather_facts: false
  become: true
  tasks:
    - name: Skip hosts that were never members of this cluster
      ansible.builtin.meta: end_host
      when: inventory_hostname not in groups['paxosnodes'] and cluster_machine.facts | configured_cluster_name != cluster_name | default('lab') | string

    - name: Refuse to delete data that may belong to another cluster
      ansible.builtin.fail:
        msg: >-
          {{ inventory_hostname }} has a node log but no node configuration, so its cluster is unknown. No changes were made
          to this host. If the data in /var/lib/paxosnode is yours, delete it and run this playbook again.
      when: cluster_machine.facts.data.has_log and not cluster_machine.facts.config

    - name: Stop the node
      ansible.builtin.systemd_service:
        name: paxosnode.service
        enabled: false
        state: stopped
      when: cluster_machine.facts.unit.exists

    - name: Find the node's data files
      ansible.builtin.find:
        paths: /var/lib/paxosnode
        file_type: any
        excludes: lost+found
      register: destroy_data

    - name: Remove the node's data, configuration and systemd unit
      ansible.builtin.file:
        path: "{{ item }}"
        state: absent
      loop: >-
        {{ destroy_data.files | map(attribute='path') + ([] if cluster_machine.facts.data.mount == '/var/lib/paxosnode' else ['/var/lib/paxosnode'])
           + ['/etc/paxosnode', '/etc/systemd/system/paxosnode.service', '/run/systemd/system/paxosnode.service.d'] }}

    - name: Remove the service account
      ansible.builtin.user:
        name: paxosnode
        state: absent

- name: Uninstall the software
  hosts: paxosnodes:clients
  gather_facts: false
  become: true
  vars:
    destroy_programs: "{{ cluster_install_dir | default('/opt/paxos-twisted') }}"
  tasks:
    - name: Remove the command symlinks from /usr/local/bin
      ansible.builtin.command:
        argv: [find, /usr/local/bin, -maxdepth, "1", -lname, "{{ destroy_programs }}/*", -print, -delete]
      register: destroy_commands
      changed_when: destroy_commands.stdout | length > 0

    - name: Find the backup timers and the target discovery service
      ansible.builtin.find:
        paths: /etc/systemd/system
        patterns: [paxos-backup.timer, paxos-backup-verify.timer, paxos-targets.service]
      register: destroy_units

    - name: Stop and disable the backup timers and the target discovery service
      ansible.builtin.systemd_service:
        name: "{{ item }}"
        enabled: false
        state: stopped
      loop: "{{ destroy_units.files | map(attribute='path') | map('basename') }}"

    - name: Find installed releases
      ansible.builtin.find:
        paths: "{{ destroy_programs }}"
        file_type: any
        patterns: ['([0-9a-f]{12}|current)$']
        use_regex: true
      register: destroy_releases

    - name: Remove the releases, and the installation directory if it has no other files
      ansible.builtin.file:
        path: "{{ item }}"
        state: absent
      loop: >-
        {{ destroy_releases.files | map(attribute='path')
           + ([destroy_programs] if destroy_releases.matched == destroy_releases.examined > 0 and destroy_programs is search('paxos') else []) }}

    - name: Remove the client configuration and the backup jobs
      ansible.builtin.file:
        path: "{{ item }}"
        state: absent
      loop:
        - /etc/paxos-twisted
        - /etc/profile.d/paxos-twisted.sh
        - /etc/systemd/system/paxos-backup.service
        - /etc/systemd/system/paxos-backup.timer
        - /etc/systemd/system/paxos-backup-verify.service
        - /etc/systemd/system/paxos-backup-verify.timer
        - /etc/systemd/system/paxos-targets.service
        - /usr/local/lib/paxos-backup
        - /usr/local/lib/paxos-backup-verify
        - /var/lib/prometheus/node-exporter/paxos_backup.prom
        - /var/lib/prometheus/node-exporter/paxos_backup_verify.prom

    - name: Reload systemd
      ansible.builtin.systemd_service:
        daemon_reload: true

- name: Remove the monitoring services
  hosts: all
  gather_facts: false
  become: true
  tasks:
    - name: Remove the node exporter
      ansible.builtin.include_role:
        name: node_exporter
        tasks_from: destroy

    - name: Remove Prometheus and Alertmanager
      ansible.builtin.include_role:
        name: prometheus
        tasks_from: destroy
      when: inventory_hostname in groups['monitoring']

    - name: Remove Grafana
      ansible.builtin.include_role:
        name: grafana
        tasks_from: destroy
      when: inventory_hostname in groups['monitoring']

- name: Remove the certificates
  hosts: all
  gather_facts: false
  tasks:
    - name: Remove the certificates from the controller
      ansible.builtin.include_role:
        name: cluster
        tasks_from: remove_certificates
      when: groups['paxosnodes'] is subset(ansible_play_hosts) # nodes that were skipped or failed still need them
      run_once: true
