---
# Remove the cluster, including all data, the clients and the monitoring configuration. This cannot be undone.
# NAME is the inventory's cluster_name. Nothing is removed if a host has a cluster with that name but another CA.
#
#   ansible-playbook ansible/destroy.yml -e confirm=NAME
#   ansible-playbook ansible/destroy.yml -e confirm=NAME -e destroy_packages=yes   also purge the monitoring packages

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_strict: false

- name: Confirm the removal
  hosts: paxosnodes:clients:monitoring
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

- name: Remove the cluster from the hosts
  hosts: paxosnodes:clients:monitoring
  gather_facts: false
  become: true
  vars:
    destroy_facts: "{{ cluster_machine.facts }}"
    destroy_units: "{{ cluster_layout.units | dict2items | selectattr('key', 'in', destroy_facts.units) | map(attribute='value') }}"
    destroy_timers: "{{ destroy_units | select('match', 'paxos-backup') | map('regex_replace', 'service$', 'timer') }}"
    destroy_data_dir: "{{ (destroy_facts.config | default('{nodes: [{}]}', true) | from_yaml).nodes[0].data_dir | default('') }}"
  tasks:
    - name: Refuse to delete data that may belong to another cluster
      ansible.builtin.fail:
        msg: >-
          {{ inventory_hostname }} has a node log but no node configuration, so its cluster is unknown. No changes were made
          to this host. If the data in {{ cluster_layout.state_dir }} is yours, delete it and run this playbook again.
      when: destroy_facts.data.has_log and not destroy_facts.config

    - name: Refuse to leave the data behind
      ansible.builtin.fail:
        msg: >-
          {{ inventory_hostname }} keeps its data in {{ destroy_data_dir }}. Set cluster_data_root as it was at deployment.
          No changes were made to this host.
      when: destroy_data_dir not in ['', cluster_layout.state_dir ~ '/data']

    # The agent would restart the node, so it stops first.
    - name: Stop and disable the cluster's services
      paxos_service:
        layout: "{{ cluster_layout }}"
        name: "{{ (destroy_timers if cluster_layout.manager != 'daemon' else []) + destroy_units | sort }}"
        enabled: false
        state: stopped

    - name: Remove the cluster's entries from the crontab
      ansible.builtin.cron:
        name: "{{ item }}"
        state: absent
      loop:
        - "{{ cluster_layout.base_dir }} reboot"
        - "{{ cluster_layout.base_dir }} periodic"
        - "{{ cluster_layout.client_dir }}/paxos-backup"
        - "{{ cluster_layout.client_dir }}/paxos-backup-verify"
      when: cluster_layout.manager == 'daemon' and 'crontab' in destroy_facts.commands

    - name: Stop Supervisor
      ansible.builtin.command:
        argv: "{{ cluster_layout.control + ['shutdown'] }}"
      changed_when: true
      when: destroy_facts.has_supervisor

    # The data goes first, because without its configuration it could not be identified.
    - name: Remove the cluster's data, configuration and programs
      paxos_files:
        files: >-
          {{ (destroy_paths | flatten | select + (destroy_default_paths if destroy_facts.is_default else [])) | absent_files
             + destroy_parents | select | absent_files(if_empty=true) }}
      vars:
        destroy_paths:
          - "{{ cluster_layout.state_dir }}"
          - "{{ cluster_layout.monitoring_dir }}"
          - "{{ [cluster_layout.unit_dir] | product(destroy_units + destroy_timers) | map('path_join') }}"
          - "{{ cluster_layout.runtime_unit_dir and cluster_layout.runtime_unit_dir ~ '/' ~ cluster_layout.units.paxosnode ~ '.d' }}"
          - "{{ destroy_facts.linked }}"
          - "{{ [cluster_layout.install_dir] | product(destroy_facts.programs.releases + ['current', 'paxos-programs']) | map('path_join') }}"
          - "{{ destroy_packaged_metrics if destroy_facts.is_root and destroy_facts.package_owners.node_exporter in ['', destroy_name] else [] }}"
          - "{{ cluster_layout.run_dir }}"
          - "{{ cluster_layout.startup_dir }}"
          - "{{ cluster_layout.node_dir }}"
          - "{{ cluster_layout.client_dir }}"
          - "{{ cluster_layout.base_dir }}"
        destroy_name: "{{ cluster_name | default('lab') | string }}"
        destroy_packaged_metrics: [/var/lib/prometheus/node-exporter/paxos_backup.prom, /var/lib/prometheus/node-exporter/paxos_backup_verify.prom]
        destroy_default_paths: [/etc/paxos-twisted, /etc/profile.d/paxos-twisted.sh]
        destroy_parents:
          - "{{ cluster_layout.install_dir }}"
          - "{{ cluster_layout.base_dir | dirname }}"

    - name: Remove the service accounts
      ansible.builtin.user:
        name: "{{ item }}"
        state: absent
      loop: ["{{ cluster_layout.node_account }}", "{{ cluster_layout.monitoring_account }}"]
      when: destroy_facts.is_root and item != paxosnode_user | default('') # an account that the inventory names may have other uses

    - name: Reload systemd
      ansible.builtin.command:
        argv: "{{ cluster_layout.control + ['daemon-reload'] }}"
      changed_when: false
      when: cluster_layout.manager != 'daemon' and destroy_units | length > 0

- name: Remove the packaged monitoring services
  hosts: paxosnodes:clients:monitoring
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
  hosts: paxosnodes:clients:monitoring
  gather_facts: false
  vars:
    destroy_found: "{{ ansible_play_hosts | map('extract', hostvars, ['cluster_machine', 'facts', 'cluster']) | select | length > 0 }}"
  tasks:
    - name: Keep the certificates of a cluster that was not found
      ansible.builtin.debug:
        msg: |-
          No host had cluster {{ cluster_name | default('lab') }}, so the certificates in cluster_cert_dir were kept.
          If it is still running, set cluster_name and cluster_user_root as they were at deployment.
      when: not destroy_found
      run_once: true

    - name: Remove the certificates from the controller
      ansible.builtin.include_role:
        name: cluster
        tasks_from: remove_certificates
      when:
        - destroy_found
        - groups['paxosnodes'] is subset(ansible_play_hosts) # nodes that were skipped or failed still need them
      run_once: true
