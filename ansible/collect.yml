---
# Collect logs, metrics, status and configuration from all hosts into one archive on the controller. The archive includes no
# key files or data directories. See "What is safe to share" in docs/security.md.
#
#   ansible-playbook collect.yml -e collect_since=-1h

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_strict: false

- name: Collect diagnostics
  hosts: all
  gather_facts: false
  become: true
  vars:
    collect_since: -2h
    collect_to: "{{ playbook_dir | dirname }}/reports/collect-{{ now(fmt='%Y%m%d-%H%M%S') }}"
  tasks:
    - name: Set the output directory
      ansible.builtin.set_fact:
        collect_dir: "{{ collect_to }}"
      run_once: true

    - name: Create the diagnostics archive on the host
      ansible.builtin.script:
        cmd: >-
          files/collect.sh {{ collect_since | quote }}
          {{ cluster_install_dir | default('/opt/paxos-twisted') | quote }} {{ prometheus_port | default(9090) }}
      register: collect_result
      changed_when: false
      ignore_unreachable: true
      failed_when: false

    - name: Create the output directory
      ansible.builtin.file:
        path: "{{ collect_dir }}"
        state: directory
        mode: "0700"
      become: false
      delegate_to: localhost
      run_once: true

    - name: Fetch the host's archive
      ansible.builtin.fetch:
        src: /run/paxos-collect.tar.gz
        dest: "{{ collect_dir }}/{{ inventory_hostname }}.tar.gz"
        flat: true
      ignore_unreachable: true
      failed_when: false
      changed_when: false

    - name: Remove the archive from the host
      ansible.builtin.file:
        path: /run/paxos-collect.tar.gz
        state: absent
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
      become: false
      delegate_to: localhost
      run_once: true

    - name: Restrict the archive to its owner
      ansible.builtin.file:
        path: "{{ collect_dir }}.tar.gz"
        mode: "0600"
      when: not ansible_check_mode
      become: false
      delegate_to: localhost
      run_once: true

    - name: Remove the per-host archives
      ansible.builtin.file:
        path: "{{ collect_dir }}"
        state: absent
      changed_when: false
      become: false
      delegate_to: localhost
      run_once: true

    - name: Print the archive path
      ansible.builtin.debug:
        msg: "{{ collect_dir }}.tar.gz"
      run_once: true
