---
# Remove the cluster with all its data, its clients and its monitoring from the machines. There is no way back.
#
#   ansible-playbook destroy.yml -e confirm=yes
#   ansible-playbook destroy.yml -e confirm=yes -e destroy_packages=yes   also the Debian packages that deploy.yml installed

- name: Ask
  hosts: all
  gather_facts: false
  tasks:
    - name: Check that it is meant
      ansible.builtin.assert:
        that: confirm | default('no') | string | lower in ['yes', 'true']
        quiet: true
        fail_msg: >-
          This removes the cluster with all its data from {{ groups['all'] | join(', ') }}. Nothing was touched. If you mean
          it, say -e confirm=yes.
      run_once: true

- name: Remove the nodes
  hosts: paxosnodes
  gather_facts: false
  become: true
  tasks:
    - name: Look at the machine
      paxos_facts:
        data_dir: /var/lib/paxosnode
      register: destroy_machine

    - name: Stop the node
      ansible.builtin.systemd_service:
        name: paxosnode.service
        enabled: false
        state: stopped
      when: destroy_machine.facts.unit.exists

    - name: Look for its data
      ansible.builtin.find:
        paths: /var/lib/paxosnode
        file_type: any
        excludes: lost+found
      register: destroy_data

    - name: Remove its data, its configuration and its unit
      paxos_files:
        absent: >-
          {{ destroy_data.files | map(attribute='path') + ([] if destroy_machine.facts.data.is_mount else ['/var/lib/paxosnode'])
             + ['/etc/paxosnode', '/etc/systemd/system/paxosnode.service', '/run/systemd/system/paxosnode.service.d'] }}

    - name: Remove its user
      ansible.builtin.user:
        name: paxosnode
        state: absent

- name: Remove the programs
  hosts: paxosnodes:clients
  gather_facts: false
  become: true
  vars:
    destroy_programs: "{{ cluster_install_dir | default('/opt/paxos-twisted') }}"
  tasks:
    - name: Remove the commands from the path
      ansible.builtin.command:
        argv: [find, /usr/local/bin, -maxdepth, "1", -lname, "{{ destroy_programs }}/*", -print, -delete]
      register: destroy_commands
      changed_when: destroy_commands.stdout | length > 0

    - name: Look for the backups, and for the service that updates the targets
      ansible.builtin.find:
        paths: /etc/systemd/system
        patterns: [paxos-backup.timer, paxos-backup-trial.timer, paxos-targets.service]
      register: destroy_units

    - name: Stop them
      ansible.builtin.systemd_service:
        name: "{{ item }}"
        enabled: false
        state: stopped
      loop: "{{ destroy_units.files | map(attribute='path') | map('basename') }}"

    - name: Remove them
      paxos_files:
        absent:
          - "{{ destroy_programs }}"
          - /etc/paxos-twisted
          - /etc/profile.d/paxos-twisted.sh
          - /etc/systemd/system/paxos-backup.service
          - /etc/systemd/system/paxos-backup.timer
          - /etc/systemd/system/paxos-backup-trial.service
          - /etc/systemd/system/paxos-backup-trial.timer
          - /etc/systemd/system/paxos-targets.service
          - /usr/local/lib/paxos-backup
          - /usr/local/lib/paxos-backup-trial
          - /var/lib/prometheus/node-exporter/paxos_backup.prom
          - /var/lib/prometheus/node-exporter/paxos_backup_trial.prom

    - name: Forget the unit
      ansible.builtin.systemd_service:
        daemon_reload: true

- name: Remove the monitoring
  hosts: all
  gather_facts: false
  become: true
  tasks:
    - name: Remove our files
      paxos_files:
        absent:
          - /etc/prometheus/certs
          - /etc/prometheus/rules
          - /etc/prometheus/targets
          - /etc/grafana/paxos
          - /etc/grafana/provisioning/datasources/paxos.yml
          - /etc/grafana/provisioning/dashboards/paxos.yml
          - /etc/systemd/system/grafana-server.service.d/paxos.conf

    - name: Remove the packages
      ansible.builtin.apt:
        name: [prometheus, prometheus-alertmanager, prometheus-node-exporter, grafana]
        state: absent
        purge: true
        autoremove: true
      when: destroy_packages | default(false) | bool

- name: Remove the certificates
  hosts: all
  gather_facts: false
  tasks:
    - name: Remove the certificates from the controller
      ansible.builtin.include_role:
        name: cluster
        tasks_from: forget
      run_once: true
