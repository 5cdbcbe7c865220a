---
# Everything one needs to find out what happened, in one archive on the controller: logs, metrics, status and
# configurations. Secrets are left out.
#
#   ansible-playbook collect.yml -e collect_since=-1h

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_strict: false

- name: Collect
  hosts: all
  gather_facts: false
  become: true
  vars:
    collect_since: -2h
    collect_to: "{{ playbook_dir | dirname }}/reports/collect-{{ now(fmt='%Y%m%d-%H%M%S') }}"
  tasks:
    - name: Agree on one place
      ansible.builtin.set_fact:
        collect_folder: "{{ collect_to }}"
      run_once: true

    - name: Gather on the machine
      ansible.builtin.script:
        cmd: >-
          files/collect.sh {{ collect_since | quote }}
          {{ cluster_install_dir | default('/opt/paxos-twisted') | quote }} {{ prometheus_port | default(9090) }}
      register: collect_made
      changed_when: false
      ignore_unreachable: true
      failed_when: false

    - name: Make the folder
      ansible.builtin.file:
        path: "{{ collect_folder }}"
        state: directory
        mode: "0755"
      become: false
      delegate_to: localhost
      run_once: true

    - name: Fetch it
      ansible.builtin.fetch:
        src: /run/paxos-collect.tar.gz
        dest: "{{ collect_folder }}/{{ inventory_hostname }}.tar.gz"
        flat: true
      ignore_unreachable: true
      failed_when: false
      changed_when: false

    - name: Remove it from the machine
      ansible.builtin.file:
        path: /run/paxos-collect.tar.gz
        state: absent
      ignore_unreachable: true
      changed_when: false

    - name: Put all of it into one archive
      ansible.builtin.command:
        argv:
          - tar
          - --create
          - --gzip
          - --file={{ collect_folder }}.tar.gz
          - --directory={{ collect_folder | dirname }}
          - "{{ collect_folder | basename }}"
      changed_when: false
      become: false
      delegate_to: localhost
      run_once: true

    - name: Remove the parts
      ansible.builtin.file:
        path: "{{ collect_folder }}"
        state: absent
      changed_when: false
      become: false
      delegate_to: localhost
      run_once: true

    - name: Say where it is
      ansible.builtin.debug:
        msg: "{{ collect_folder }}.tar.gz"
      run_once: true
