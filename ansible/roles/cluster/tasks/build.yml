---
# These tasks run even in check mode, because later tasks need the release ID. They write only to cluster_build_dir.
- name: Check which copy of the project would be deployed
  ansible.builtin.import_tasks: preflight_copy.yml

- name: Package the custom application
  ansible.builtin.import_tasks: application.yml

- name: Identify the host's platform and interpreter
  ansible.builtin.set_fact:
    # Only a custom application's dependencies may need a later glibc than the oldest that we support.
    cluster_platform: "{{ [cluster_python_version, cluster_machine.facts.machine, cluster_machine.facts.libc[1]] | join('-') }}"
    cluster_python:
      is_locked: "{{ not cluster_python_archive }}"
      machine: "{{ cluster_machine.facts.machine }}"
      archive: "{{ cluster_archive }}"
      file: "{{ cluster_archive_file }}"
      directory: "{{ cluster_archive_dir }}"
  vars:
    cluster_archive: >-
      {{ {'name': 'cluster_python', 'source': cluster_python_archive, 'checksum': cluster_python_checksum} if cluster_python_archive
         else cluster_python_lock | paxos.twisted.locked_python_archive(cluster_machine.facts.machine) }}

- name: Fetch the interpreter
  ansible.builtin.import_tasks: python.yml
  vars:
    cluster_archive: "{{ cluster_python.archive }}"

- name: Build the wheelhouse on the controller
  check_mode: false
  run_once: true
  delegate_to: localhost
  vars:
    ansible_connection: paxos.twisted.paxos_controller
    cluster_backend_dir: "{{ cluster_cache_dir }}/backend"
  block:
    - name: Download the build backend
      ansible.builtin.command:
        cmd: >-
          {{ cluster_download }} --dest {{ cluster_backend_dir | quote }}
          --requirement {{ cluster_lock_dir | quote }}/build.txt
        creates: "{{ cluster_backend_dir }}/hatchling-*.whl"
      # `creates` alone would start a Python interpreter to find that out.
      when:
        - cluster_builds_source
        - cluster_backend_dir is not directory or query('ansible.builtin.fileglob', cluster_backend_dir ~ '/hatchling-*.whl') | length == 0

    # One archive uploads much faster than many files.
    - name: Download the dependencies for each architecture
      ansible.builtin.shell:
        cmd: |
          set -e
          mkdir -p {{ cluster_cache_dir | quote }}
          cd {{ cluster_cache_dir | quote }}
          wheels=$(mktemp -d download.XXXXXX)
          trap 'rm -r "$wheels"' EXIT
          {{ cluster_download }} --dest "$wheels" --requirement {{ cluster_lock_file | quote }} \
            --requirement {{ cluster_own_lock_dir | quote }}/installer.txt \
            --implementation cp --python-version {{ cluster_python_version }} --platform manylinux2014_{{ item }} --platform manylinux_2_17_{{ item }}
          (cd "$wheels" && tar -cf wheels.tar *.whl)
          mv "$wheels/wheels.tar" {{ cluster_python_version }}-{{ item }}.tar
        creates: "{{ cluster_cache_dir }}/{{ cluster_python_version }}-{{ item }}.tar"
      loop: "{{ ansible_play_hosts | map('extract', hostvars, ['cluster_python', 'machine']) | unique }}"
      when: (cluster_cache_dir ~ '/' ~ cluster_python_version ~ '-' ~ item ~ '.tar') is not file

    # The backend runs directly from its wheels.
    - name: Build the project's wheel
      ansible.builtin.command:
        argv:
          - "{{ ansible_playbook_python }}"
          - -P
          - "{{ cluster_role_dir }}/files/build_release.py"
          - "{{ 'tree' if cluster_builds_source else 'installed' }}"
          - "{{ cluster_source_dir }}"
          - "{{ cluster_cache_dir }}/source-{{ (cluster_source_dir | hash('sha256'))[:12] }}"
      environment:
        PYTHONPATH: "{{ query('ansible.builtin.fileglob', cluster_backend_dir ~ '/*.whl') | join(':') if cluster_builds_source else '' }}"
      register: cluster_built
      changed_when: false

- name: Check that the extra wheels exist
  ansible.builtin.fail:
    msg: cluster_extra_wheels lists {{ item }}, which is not a .whl file on the controller. No changes were made.
  loop: "{{ cluster_extra_wheel_paths }}"
  when: item is not file or not item.endswith('.whl')
  run_once: true

- name: Download the custom application's dependencies for each target platform
  ansible.builtin.command:
    argv: >-
      {{ [ansible_playbook_python, cluster_role_dir ~ '/files/download_dependencies.py', item, cluster_lock_file,
          cluster_cache_dir, cluster_application_build.wheel, (cluster_built.stdout | from_json).wheel] + cluster_extra_wheel_paths }}
  loop: "{{ ansible_play_hosts | map('extract', hostvars, 'cluster_platform') | unique }}"
  register: cluster_downloaded
  changed_when: false
  check_mode: false
  run_once: true
  delegate_to: localhost
  vars:
    ansible_connection: paxos.twisted.paxos_controller
  when: cluster_application_build | length > 0

- name: Identify the release for the host's platform
  ansible.builtin.set_fact:
    cluster_release:
      release: "{{ ((cluster_inputs + cluster_checksums) | join(' ') | hash('sha256'))[:12] }}"
      dependencies: "{{ cluster_cache_dir }}/{{ cluster_python_version }}-{{ cluster_python.machine }}.tar"
      wheels: "{{ cluster_wheels }}"
      commands: "{{ (cluster_built.stdout | from_json).commands }}"
  vars:
    cluster_inputs: "{{ [cluster_python.machine, cluster_python.directory | basename, cluster_lock_digest] }}"
    cluster_application_wheels: >-
      {{ [cluster_application_build.wheel] + ((cluster_downloaded.results | selectattr('item', 'equalto', cluster_platform) | first).stdout | from_json)
         if cluster_application_build else [] }}
    cluster_wheels: "{{ [(cluster_built.stdout | from_json).wheel] + cluster_application_wheels + cluster_extra_wheel_paths }}"
    cluster_checksums: "{{ cluster_wheels | map('paxos.twisted.file_digest') | sort }}"

- name: Check that there is room for the release
  ansible.builtin.fail:
    msg: "{{ inventory_hostname }} {{ cluster_problems | first }}. No changes were made."
  vars:
    cluster_problems: "{{ cluster_machine.facts | paxos.twisted.installation_problems(cluster_release.release, cluster_python.directory) }}"
  when: cluster_problems | length > 0
