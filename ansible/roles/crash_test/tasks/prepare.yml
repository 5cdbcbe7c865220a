---
# Templates are evaluated lazily, so values that depend on the time or on chance must become facts.
- name: Choose the report directory and the tokens
  ansible.builtin.set_fact:
    crash_test_report_path: "{{ [lookup('ansible.builtin.env', 'PWD'), crash_test_report_dir | expanduser] | path_join }}"
    crash_test_token: "{{ lookup('ansible.builtin.password', '/dev/null', length=33, chars=['ascii_letters', 'digits']) }}"
    crash_test_relay_token: "{{ lookup('ansible.builtin.password', '/dev/null', length=32, chars=['ascii_letters', 'digits']) }}"
  run_once: true
  no_log: true

- name: Prepare the nodes
  when: inventory_hostname in groups['paxosnodes']
  become: true
  block:
    - name: Require the host's facts
      ansible.builtin.fail:
        msg: "{{ inventory_hostname }}: {{ cluster_machine.msg | unreachable_reason }}"
      when: cluster_machine.facts is not defined

    - name: Require a deployed node
      ansible.builtin.fail:
        msg: No node is deployed on {{ inventory_hostname }}. Run deploy.yml first.
      when: not cluster_machine.facts.unit.exists

    - name: Require a release whose agent this playbook can control
      ansible.builtin.command:
        argv:
          - "{{ crash_test_python }}"
          - -c
          - |-
            try:
                from paxos_twisted_lab.machines.agent import HostConfig
            except ImportError:
                raise SystemExit("The installed release is too old for this test. Run upgrade.yml first.")
      changed_when: false
      when: not cluster_layout.suffix # only a cluster that 0.3.0 deployed

    - name: Require a free port for the agent
      ansible.builtin.fail:
        msg: "{{ inventory_hostname }}: port {{ crash_test_port }} is in use. Choose another with crash_test_port."
      when: cluster_machine.facts | port_problems([crash_test_port]) | length > 0

    # Without nftables, the nodes drop messages themselves.
    - name: Install nftables
      ansible.builtin.apt:
        name: nftables
        install_recommends: false
        update_cache: true
      when: cluster_machine.facts.can_install_packages and 'nft' not in cluster_machine.facts.commands

- name: Prepare the controller
  become: false
  delegate_to: localhost
  run_once: true
  block:
    - name: Write the client configuration
      ansible.builtin.copy:
        content: "{{ cluster_config_content }}"
        dest: "{{ crash_test_work_dir }}/cluster.yml"
        mode: "0600"
      diff: false

    - name: Link the credentials into the work directory
      ansible.builtin.file:
        src: "{{ cluster_cert_dir }}"
        dest: "{{ crash_test_work_dir }}/certs"
        state: link
      when: cluster_security == 'tls'
