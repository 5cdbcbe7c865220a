---
# Templates are evaluated lazily, so values that depend on the time or on chance must become facts.
- name: Choose the report directory and the sockets' names
  ansible.builtin.set_fact:
    crash_test_report_path: "{{ [lookup('ansible.builtin.env', 'PWD'), crash_test_report_dir | expanduser] | path_join }}"
    crash_test_run_id: "{{ (2**62) | random }}"
  run_once: true

- name: Prepare the nodes
  when: inventory_hostname in groups['paxosnodes']
  become: true
  block:
    - name: Require the host's facts
      ansible.builtin.fail:
        msg: "{{ inventory_hostname }}: {{ cluster_machine.msg | paxos.twisted.unreachable_reason }}"
      when: cluster_machine.facts is not defined

    - name: Require a deployed node
      ansible.builtin.fail:
        msg: No node is deployed on {{ inventory_hostname }}. Run deploy.yml first.
      when: not cluster_machine.facts.unit.exists

    - name: Require a running node
      ansible.builtin.fail:
        msg: The test needs every node, but the one on {{ inventory_hostname }} is not running. Run deploy.yml to start it.
      when: cluster_machine.facts.unit.active in ['inactive', 'failed']

    # Each scenario checks this too, but only after the agents have started.
    - name: Query the nodes' readiness
      ansible.builtin.command:
        argv: ["{{ cluster_bin }}/paxosctl", --config, "{{ cluster_node_config }}", --output=json, status, --wait=5s]
      register: crash_test_status
      changed_when: false
      failed_when: crash_test_status.rc not in [0, 4]
      when: inventory_hostname == groups['paxosnodes'] | first

    - name: Require ready nodes
      ansible.builtin.fail:
        msg: The test needs every node, but {{ crash_test_status.stdout | paxos.twisted.readiness_problems | join('; ') }}. Run status.yml for details.
      when: crash_test_status is not skipped and crash_test_status.stdout | paxos.twisted.readiness_problems | length > 0

- name: Check the test load
  ansible.builtin.import_role:
    name: paxos.twisted.cluster
    tasks_from: check_load
    public: true
  become: true

# Without nftables, the nodes drop messages themselves.
- name: Install nftables
  paxos.twisted.paxos_apt:
    name: nftables
    install_recommends: false
    update_cache: true
  become: true
  when:
    - inventory_hostname in groups['paxosnodes']
    - cluster_machine.facts.can_install_packages and 'nft' not in cluster_machine.facts.commands

- name: Find out how to reach the services
  when: inventory_hostname in groups['paxosnodes'] + [crash_test_relay_host, cluster_gateway]
  block:
    - name: Get the host's SSH command
      paxos.twisted.paxos_login:
      register: crash_test_login

    - name: Record how to reach the services
      ansible.builtin.set_fact:
        crash_test_services:
          agent: {login: "{{ crash_test_argv }}", python: "{{ crash_test_python }}", channel: "paxos-agent-{{ crash_test_run_id }}"}
          relay: {login: "{{ crash_test_argv }}", python: "{{ crash_test_python }}", channel: "paxos-relay-{{ crash_test_run_id }}"}
      vars:
        crash_test_argv: "{{ crash_test_login.argv or undef('The test requires ansible_connection to be ssh or local.') }}"

- name: Check which ports the controller can reach
  ansible.builtin.set_fact:
    crash_test_tunnel: "{{ cluster_inventory_nodes | paxos.twisted.plan_tunnel({'grafana': crash_test_grafana_url}, cluster_tunnel_port | int) }}"
  run_once: true

- name: Prepare the controller
  delegate_to: localhost
  vars:
    ansible_connection: paxos.twisted.paxos_controller
  run_once: true
  block:
    - name: Write the client configuration
      ansible.builtin.copy:
        content: "{{ cluster_config_content }}"
        dest: "{{ crash_test_work_dir }}/cluster.yml"
        mode: "0600"
      diff: false

    - name: Copy the credentials into the work directory
      paxos.twisted.paxos_files:
        files: >-
          {{ (cluster_trust + ['operator.crt', 'operator.key'])
             | paxos.twisted.copy_files(crash_test_secrets.path, crash_test_work_dir ~ '/certs', mode='0600') }}
      diff: false
      when: cluster_security == 'tls'
