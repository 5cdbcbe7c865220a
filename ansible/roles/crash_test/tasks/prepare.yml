---
# Templates are evaluated lazily, so values that depend on the time or on chance must become facts.
- name: Choose the report directory and the relay token
  ansible.builtin.set_fact:
    crash_test_report_path: "{{ [lookup('ansible.builtin.env', 'PWD'), crash_test_report_dir | expanduser] | path_join }}"
    crash_test_relay_token: "{{ crash_test_random_token }}"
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

    - name: Install nftables
      ansible.builtin.import_role:
        name: cluster
        tasks_from: packages
      vars:
        cluster_packages: [nftables]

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
