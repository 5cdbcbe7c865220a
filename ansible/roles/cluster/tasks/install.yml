---
- name: Create the installation directory
  paxos.twisted.paxos_files:
    files: [{path: "{{ cluster_home }}", state: directory}]

- name: Install the wheels
  block:
    - name: Upload the wheels
      ansible.builtin.copy:
        src: "{{ item }}"
        dest: "{{ cluster_home }}/wheelhouse/"
        mode: "0644"
        directory_mode: "{{ '0755' if cluster_machine.facts.is_root else '0700' }}"
      loop: "{{ [cluster_release.dependencies] + cluster_release.wheels }}"
      loop_control:
        label: "{{ item | basename }}"
      diff: false

    - name: Install the wheels and smoke-test the commands
      ansible.builtin.command:
        argv: >-
          {{ ['sh', '-s', cluster_python.directory ~ '/bin/python' ~ cluster_python_version, cluster_home,
              'paxosnode', 'paxosctl', cluster_client[0]] }}
        stdin: "{{ lookup('ansible.builtin.file', 'install.sh') }}"
      changed_when: true
  rescue:
    - name: Report the failed installation
      ansible.builtin.fail:
        msg: "{{ cluster_install_error }}"
      when: ansible_failed_result is defined # with any_errors_fatal, healthy hosts also enter the rescue section
