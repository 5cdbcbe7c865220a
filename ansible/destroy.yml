---
# Remove the cluster, including all data, the clients and the monitoring configuration. This cannot be undone.
# The backups, the secrets on the controller and all files that the playbooks did not create are kept.
# NAME is the inventory's cluster_name. Nothing is removed if a host has a cluster with that name but another CA.
#
#   ansible-playbook paxos.twisted.destroy -e confirm=NAME
#   ansible-playbook paxos.twisted.destroy -e confirm=NAME -e destroy_packages=yes   also purge the monitoring packages
#   ansible-playbook paxos.twisted.destroy -e confirm=NAME -e destroy_secrets=yes    also delete the CA, the keys and Grafana's password

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_strict: false

- name: Confirm the removal
  hosts: paxosnodes:clients:monitoring
  gather_facts: false
  strategy: linear
  tasks:
    # This finds a missing vault password before any host is changed.
    - name: List the secrets to delete
      ansible.builtin.import_role:
        name: paxos.twisted.cluster
        tasks_from: remove_certificates
        public: true
      vars:
        cluster_only_lists_secrets: true
      check_mode: true
      when: destroy_secrets | default(false) | bool

    - name: Require the cluster's name as confirmation
      ansible.builtin.assert:
        that: confirm | default('') | string == cluster_name | string
        quiet: true
        fail_msg: |-
          This removes the cluster and all its data from {{ ansible_play_hosts_all | join(', ') }}.
          That includes its users, the data that replace.yml or restore.yml has set aside, its programs, configuration and backup
          timers, and the history of standalone monitoring services.
          {% if destroy_packages | default(false) | bool %}
          It also purges the monitoring packages that the playbooks have installed, which may delete their data.
          {% endif %}
          {% if destroy_secrets | default(false) | bool %}
          It also deletes these files in {{ cluster_secrets_dir | normpath }}: {{ cluster_retired_secrets.removed | join(', ') or 'none' }}.
          {% else %}
          It keeps the CA and the other secrets in {{ cluster_secrets_dir | normpath }}, unless you add -e destroy_secrets=yes.
          {% endif %}
          It keeps the backups, and all files that the playbooks did not create.
          No changes were made. To proceed, pass the cluster's name: -e confirm={{ cluster_name }}
      run_once: true

- name: Check the hosts
  ansible.builtin.import_playbook: check_hosts.yml
  vars:
    preflight_strict: false

- name: Remove the cluster from the hosts
  hosts: paxosnodes:clients:monitoring
  gather_facts: false
  strategy: linear
  become: true
  vars_files: [vars/installed_files.yml]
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
      paxos.twisted.paxos_service:
        layout: "{{ cluster_layout }}"
        name: "{{ (destroy_timers if cluster_layout.manager != 'daemon' else []) + destroy_units | sort }}"
        enabled: false
        state: stopped

    # The next deployment with this CA would otherwise accept the revoked certificates again.
    - name: Save the revocations
      ansible.builtin.import_role:
        name: paxos.twisted.cluster
        tasks_from: save_revocations
        public: true

    - name: Refuse to delete the last copy of the revocations
      ansible.builtin.fail:
        msg: |-
          No node's revocations could be read. The services were stopped, but nothing was removed.
          {% for problem in cluster_revocations.problems %}
          - {{ problem }}
          {% endfor %}
          A later cluster with the same CA would accept the credentials that this one has revoked. If there are none, or you will
          revoke them again, add -e confirm_older=revocations. To delete the CA as well, add -e destroy_secrets=yes.
      when:
        - cluster_revocations is defined and cluster_revocations.problems | length > 0 and cluster_revocations.read | length == 0
        - groups['paxosnodes'] is subset(ansible_play_hosts) # otherwise, other nodes keep them
        - "'revocations' not in (confirm_older | default('')).split(',') and not destroy_secrets | default(false) | bool"
      run_once: true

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

    - name: Remove the cluster's data, configuration and programs
      paxos.twisted.paxos_remove:
        files: "{{ destroy_files | flatten }}"
        directories: "{{ destroy_directories }}"
        spare: ["{{ cluster_secrets_dir }}", "{{ backup_dir | default('') }}"]
      vars:
        destroy_files:
          - "{{ [cluster_layout.unit_dir] | product(destroy_units + destroy_timers) | map('path_join') }}"
          - "{{ destroy_facts.linked }}"
          - "{{ cluster_layout.state_dir }}/restoring.jsonl"
          - "{{ destroy_packaged_metrics if destroy_facts.is_root and destroy_facts.package_owners.node_exporter in ['', cluster_name | string] else [] }}"
          - "{{ ['/etc/paxos-twisted', '/etc/profile.d/paxos-twisted.sh'] if destroy_facts.is_default and destroy_facts.client_config else [] }}"
        destroy_packaged_metrics: [/var/lib/prometheus/node-exporter/paxos_backup.prom, /var/lib/prometheus/node-exporter/paxos_backup_verify.prom]
      register: destroy_removal

    # Other hosts may share this directory.
    - name: Remove the cluster's directory if it is empty
      paxos.twisted.paxos_files:
        files: "{{ [cluster_layout.base_dir | dirname] | paxos.twisted.absent_files(if_empty=true) }}"
      when: not destroy_facts.is_root

    # An account stays as long as its home does. Otherwise, the next account to get its ID would own the files that were kept.
    - name: Remove the service accounts
      ansible.builtin.user:
        name: "{{ item.name }}"
        state: absent
      loop:
        - {name: "{{ cluster_layout.node_account }}", home: "{{ cluster_layout.state_dir }}"}
        - {name: "{{ cluster_layout.monitoring_account }}", home: "{{ cluster_layout.monitoring_dir }}"}
      loop_control:
        label: "{{ item.name }}"
      when:
        - destroy_facts.is_root and item.name != paxosnode_user | default('') # an account that the inventory names may have other uses
        - destroy_removal.kept | select('match', item.home | regex_escape) | list | length == 0

    - name: Reload systemd
      ansible.builtin.command:
        argv: "{{ cluster_layout.control + ['daemon-reload'] }}"
      changed_when: false
      when: cluster_layout.manager != 'daemon' and destroy_units | length > 0

- name: Remove the packaged monitoring services
  hosts: paxosnodes:clients:monitoring
  gather_facts: false
  strategy: linear
  become: true
  tasks:
    - name: Remove the node exporter
      ansible.builtin.include_role:
        name: paxos.twisted.node_exporter
        tasks_from: destroy

    - name: Remove Prometheus and Alertmanager
      ansible.builtin.include_role:
        name: paxos.twisted.prometheus
        tasks_from: destroy
      when: inventory_hostname in groups['monitoring']

    - name: Remove Grafana
      ansible.builtin.include_role:
        name: paxos.twisted.grafana
        tasks_from: destroy
      when: inventory_hostname in groups['monitoring']

- name: Update the controller
  hosts: paxosnodes:clients:monitoring
  gather_facts: false
  strategy: linear
  vars:
    destroy_found: "{{ ansible_play_hosts | map('extract', hostvars, ['cluster_machine', 'facts', 'cluster']) | select | length > 0 }}"
    destroy_is_complete: "{{ ansible_limit is not defined and groups['paxosnodes'] is subset(ansible_play_hosts) }}"
    destroy_remaining_hosts: "{{ groups | paxos.twisted.own_hosts | reject('in', ansible_play_hosts) }}"
  tasks:
    # A cluster that still runs somewhere cannot be maintained without its secrets.
    - name: Decide whether the secrets are still needed
      ansible.builtin.set_fact:
        destroy_obstacle: >-
          {{ 'the cluster may still be on ' ~ destroy_remaining_hosts | join(', ') if destroy_remaining_hosts
             else 'cluster ' ~ destroy_other_users | first ~ ' uses them' if destroy_other_users
             else 'the cluster was deployed, but not found. If it is gone, run this playbook again'
             if not destroy_found and cluster_deployment_record is exists else '' }}
      vars:
        destroy_records: "{{ query('ansible.builtin.fileglob', cluster_secrets_dir ~ '/deployed-*.json') | map('basename') }}"
        # A cluster that is deployed may have no record yet. Its client configuration then shows that it needs these secrets.
        destroy_configured: >-
          {{ [(lookup('ansible.builtin.file', cluster_controller_config) | from_yaml or {}).cluster | default('')]
             if not destroy_found and cluster_controller_config is file else [] }}
        destroy_other_users: >-
          {{ (destroy_records | map('regex_replace', '^deployed-|.json$', '') + destroy_configured) | select | reject('eq', cluster_name | string) }}
      when: destroy_secrets | default(false) | bool
      run_once: true

    - name: Forget the deployment
      paxos.twisted.paxos_remove:
        files: ["{{ cluster_deployment_record }}"]
        directories: []
      delegate_to: localhost
      vars:
        ansible_connection: paxos.twisted.paxos_controller
      when: destroy_is_complete
      run_once: true

    - name: Tidy the controller's secrets
      ansible.builtin.import_role:
        name: paxos.twisted.cluster
        tasks_from: remove_certificates
        public: true
      vars:
        cluster_keeps_secrets: "{{ not destroy_secrets | default(false) | bool or destroy_obstacle | length > 0 }}"

    - name: Say what was kept
      paxos.twisted.paxos_show:
        msg: "{{ lookup('ansible.builtin.template', 'destroy_summary.txt.j2') | trim }}"
      run_once: true
