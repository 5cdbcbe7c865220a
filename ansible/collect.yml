---
# Collect logs, metrics, status and configuration from all hosts into one archive on the controller. The archive includes no
# key files or data directories. See "What is safe to share" in docs/security.md.
#
#   ansible-playbook ansible/collect.yml -e collect_since=-1h

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_strict: false

- name: Collect diagnostics
  hosts: paxosnodes:clients:monitoring
  gather_facts: false
  become: true
  vars:
    collect_since: -2h
    collect_archive: "{{ cluster_layout.run_dir | default('') }}/collect.tar.gz"
    collect_to: "{{ playbook_dir | dirname }}/reports/collect-{{ now(utc=true, fmt='%Y%m%dT%H%M%SZ') }}"
  tasks:
    - name: Set the output directory
      ansible.builtin.set_fact:
        collect_dir: "{{ collect_to }}"
      run_once: true

    - name: Gather host facts
      ansible.builtin.include_role:
        name: cluster
        tasks_from: facts

    - name: Create the diagnostics archive on the host
      ansible.builtin.script:
        cmd: files/collect.sh {{ collect_since | quote }} {{ collect_archive | quote }}
      environment:
        CONTROL: "{{ cluster_layout.control | join(' ') }}"
        JOURNAL: "{{ cluster_layout.journal | join(' ') }}"
        UNITS: >-
          {{ (cluster_machine.facts.units | map('extract', cluster_layout.units) + (['prometheus*', 'grafana*'] if cluster_machine.facts.is_root else []))
             | join(' ') }}
        UNIT_FILE: "{{ cluster_layout.unit_dir }}/{{ cluster_layout.units.paxosnode }}"
        INSTALL_DIR: "{{ cluster_layout.install_dir }}"
        NODE_DIR: "{{ cluster_layout.node_dir }}"
        CLIENT_DIR: "{{ cluster_layout.client_dir }}"
        DATA_DIR: "{{ cluster_layout.state_dir }}/data"
        PROMETHEUS_PORT: "{{ cluster_inventory_hosts[inventory_hostname].prometheus_port if inventory_hostname in groups['monitoring'] else '' }}"
      when: cluster_machine.facts is defined
      register: collect_result
      changed_when: false
      ignore_unreachable: true
      failed_when: false

    - name: Create the output directory
      ansible.builtin.file:
        path: "{{ collect_dir }}"
        state: directory
        mode: "0700"
      delegate_to: localhost
      vars:
        ansible_connection: paxos_controller
      run_once: true

    - name: Fetch the host's archive
      ansible.builtin.fetch:
        src: "{{ collect_archive }}"
        dest: "{{ collect_dir }}/{{ inventory_hostname }}.tar.gz"
        flat: true
      when: cluster_machine.facts is defined
      ignore_unreachable: true
      failed_when: false
      changed_when: false

    - name: Remove the archive from the host
      ansible.builtin.file:
        path: "{{ collect_archive }}"
        state: absent
      when: cluster_machine.facts is defined
      ignore_unreachable: true
      changed_when: false

    - name: Combine the archives
      ansible.builtin.command:
        argv:
          - tar
          - --create
          - --gzip
          - --file={{ collect_dir }}.tar.gz
          - --directory={{ collect_dir | dirname }}
          - "{{ collect_dir | basename }}"
      changed_when: false
      delegate_to: localhost
      vars:
        ansible_connection: paxos_controller
      run_once: true

    - name: Restrict the archive to its owner
      ansible.builtin.file:
        path: "{{ collect_dir }}.tar.gz"
        mode: "0600"
      when: not ansible_check_mode
      delegate_to: localhost
      vars:
        ansible_connection: paxos_controller
      run_once: true

    - name: Remove the per-host archives
      ansible.builtin.file:
        path: "{{ collect_dir }}"
        state: absent
      changed_when: false
      delegate_to: localhost
      vars:
        ansible_connection: paxos_controller
      run_once: true

    - name: Print the archive path
      ansible.builtin.debug:
        msg: "{{ collect_dir }}.tar.gz"
      run_once: true
