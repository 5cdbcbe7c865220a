---
# Each release has a folder of its own, so that a running node keeps its files until it is restarted.

- name: Look for this release
  ansible.builtin.stat:
    path: "{{ cluster_home }}/.complete"
  register: cluster_complete

- name: Clear away an interrupted installation
  ansible.builtin.file:
    path: "{{ cluster_home }}"
    state: absent
  when: not cluster_complete.stat.exists

- name: Make its folder, with one for its wheels
  ansible.builtin.file:
    path: "{{ cluster_home }}/wheels"
    state: directory
    owner: root
    group: root
    mode: "0755"
  when: not cluster_complete.stat.exists

- name: Install the release
  when: not cluster_complete.stat.exists and not ansible_check_mode
  block:
    - name: Copy the wheels
      ansible.builtin.unarchive:
        src: "{{ cluster_release.archive }}"
        dest: "{{ cluster_home }}/wheels"
        mode: "u=rwX,go=rX"

    - name: Make a virtual environment
      ansible.builtin.command:
        argv: ["{{ cluster_machine.facts.python_executable }}", -m, venv, --without-pip, "{{ cluster_home }}"]
        creates: "{{ cluster_home }}/bin/python"

    - name: Install the wheels, each against its hash
      ansible.builtin.command:
        argv:
          - "{{ cluster_home }}/bin/python"
          - -m
          - pip
          - install
          - --quiet
          - --no-index
          - --no-cache-dir
          - --no-compile
          - --find-links={{ cluster_home }}/wheels
          - --require-hashes
          - --requirement={{ cluster_home }}/wheels/requirements.lock
        creates: "{{ cluster_home }}/bin/paxosnode"
      environment:
        PYTHONPATH: "{{ cluster_home }}/wheels/{{ cluster_release.pip }}"
        PIP_CONFIG_FILE: /dev/null

    # Nodes may not write here. What is left out is more than half of all lines, and no program of ours imports it.
    - name: Compile what the programs use
      ansible.builtin.command:
        argv: ["{{ cluster_home }}/bin/python", -m, compileall, -q, -x, "{{ cluster_unused }}", "{{ cluster_home }}/lib"]
      vars:
        cluster_unused: site-packages/(.*/tests?|pygments/lexers|twisted/(conch|mail|names|spread|words))/
      changed_when: true

    - name: Let twistd find its plugins once, while its folder can be written
      ansible.builtin.command:
        argv: ["{{ cluster_home }}/bin/twistd", --help]
      changed_when: false

    - name: Try its programs, while no node depends on them
      ansible.builtin.command:
        argv: ["{{ cluster_home }}/bin/{{ item }}", --version]
      changed_when: false
      loop: [paxosnode, paxosctl, "{{ cluster_client }}"]

    - name: Throw the wheels away
      ansible.builtin.file:
        path: "{{ cluster_home }}/wheels"
        state: absent

    - name: Say that it is complete
      ansible.builtin.copy:
        content: "{{ cluster_release.version }} {{ cluster_release.release }}\n"
        dest: "{{ cluster_home }}/.complete"
        mode: "0644"
