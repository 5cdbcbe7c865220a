---
- name: Name this run
  ansible.builtin.set_fact:
    crash_test_place: "{{ crash_test_folder }}"
    crash_test_token: "{{ lookup('ansible.builtin.password', '/dev/null', length=32, chars=['ascii_letters', 'digits']) }}"
  run_once: true

- name: Make the machines breakable
  when: inventory_hostname in groups['paxosnodes']
  block:
    - name: Look at the machine
      paxos_facts:
        unit: "{{ crash_test_unit }}"
        packages: [nftables]
      register: cluster_machine  # noqa: var-naming[no-role-prefix]

    - name: Install what cuts networks
      ansible.builtin.import_role:
        name: cluster
        tasks_from: packages
      vars:
        cluster_packages: [nftables]

    - name: Mend what an earlier test may have left
      ansible.builtin.systemd_service:
        name: "{{ crash_test_unit }}"
        state: stopped
      register: crash_test_stopped
      failed_when: crash_test_stopped is failed and 'Could not find' not in crash_test_stopped.msg
      when: cluster_machine.facts.unit.exists

    - name: Start an agent that breaks the machine, and mends it when we are gone
      ansible.builtin.command:
        argv:
          - systemd-run
          - --unit={{ crash_test_unit }}
          - --collect
          - --quiet
          - --service-type=notify
          - --setenv=CRASH_TOKEN={{ crash_test_token }}
          - --property=ExecStopPost={{ crash_test_agent | join(' ') }} mend
          - "{{ crash_test_agent[0] }}"
          - "{{ crash_test_agent[1] }}"
          - "{{ crash_test_agent[2] }}"
          - "{{ crash_test_port }}"
      changed_when: false
      no_log: true

- name: Write down here how they are reached
  become: false
  delegate_to: localhost
  run_once: true
  block:
    - name: Make the folder of this run
      ansible.builtin.file:
        path: "{{ crash_test_place }}"
        state: directory
        mode: "0755"

    - name: Write the configuration of clients
      ansible.builtin.template:
        src: roles/cluster/templates/cluster.yml.j2
        dest: "{{ crash_test_place }}/cluster.yml"
        mode: "0644"

    - name: Lend it our certificate
      ansible.builtin.file:
        src: "{{ cluster_certs }}"
        dest: "{{ crash_test_place }}/certs"
        state: link
      when: cluster_security == 'tls'

    - name: Write where the agents are
      ansible.builtin.copy:
        content: "{{ crash_test_machines | to_json }}"
        dest: "{{ crash_test_place }}/machines.json"
        mode: "0600"
      no_log: true
