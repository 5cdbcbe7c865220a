---
# Each release has its own directory, so a running node keeps its files until it restarts.

- name: Install the release
  when: cluster_release.release not in cluster_machine.facts.programs.complete
  block:
    - name: Copy the release
      ansible.builtin.copy:
        src: "{{ cluster_release.archive }}"
        dest: "{{ cluster_install_dir }}/"
        mode: "0644"
        directory_mode: "0755"
      diff: false

    - name: Unpack the release and smoke-test its commands
      ansible.builtin.script:
        executable: /bin/sh
        cmd: install.sh {{ cluster_machine.facts.python_executable | quote }} {{ cluster_home | quote }} paxosnode paxosctl {{ cluster_client[0] }}
      changed_when: true
