---
# Each release has its own directory, so a running node keeps its files until it restarts.

- name: Install the release
  when: cluster_release.release not in cluster_machine.facts.programs.complete
  vars:
    cluster_wheelhouse: "{{ cluster_home }}/wheelhouse"
  block:
    - name: Install Python's venv module
      ansible.builtin.include_tasks: packages.yml
      vars:
        cluster_packages: [python3-venv]
      when: not cluster_machine.facts.has_venv

    - name: Create the release directory
      ansible.builtin.file:
        path: "{{ cluster_wheelhouse }}"
        state: directory
        mode: "0755"

    - name: Upload the dependencies
      ansible.builtin.unarchive:
        src: "{{ cluster_release.dependencies }}"
        dest: "{{ cluster_wheelhouse }}"
        owner: root
        group: root
        mode: "0644"
      diff: false
      when: not ansible_check_mode

    - name: Upload the project's, the application's and the extra wheels
      ansible.builtin.copy:
        src: "{{ item }}"
        dest: "{{ cluster_wheelhouse }}/"
        mode: "0644"
      loop: "{{ cluster_release.wheels }}"
      diff: false
      when: not ansible_check_mode

    - name: Install the wheels and smoke-test the commands
      ansible.builtin.script:
        executable: /bin/sh
        cmd: install.sh {{ cluster_machine.facts.python_executable | quote }} {{ cluster_home | quote }} paxosnode paxosctl {{ cluster_client[0] }}
      changed_when: true

# The configuration is validated only when it changes, so an upgrade would not notice a broken application.
- name: Check that the release can load the custom application
  ansible.builtin.command:
    argv:
      - "{{ cluster_home }}/bin/python"
      - -Ic
      - |-
        import sys
        from paxos_twisted.apps.registry import find_application
        name = sys.argv[1]
        app = find_application(name)
        if app is None:
            sys.exit(f"The release has no module or entry point named {name}. Check cluster_application_source.")
        if app.name != name:
            sys.exit(f"The application class is named {app.name}, but cluster_application is {name}. They must match.")
      - "{{ cluster_application }}"
  changed_when: false
  when: cluster_client[0] == 'paxosclient'
