---
# Check that the standalone monitoring service in cluster_archive can run, and fetch it. cluster_archive has the keys that
# fetch_archive.yml describes, and:
#
#   binary   The path of the program on the host, or "" to use the archive.
#   port     The port that the program listens on.

- name: Check the port of {{ cluster_archive.name }}
  ansible.builtin.fail:
    msg: "{{ inventory_hostname }}: {{ cluster_port_problems | first }}. No changes were made."
  vars:
    cluster_port_problems: "{{ cluster_machine.facts | paxos.twisted.port_problems([cluster_archive.port]) }}"
  when: cluster_port_problems | length > 0

- name: Check the binary of {{ cluster_archive.name }}
  ansible.builtin.stat:
    path: "{{ cluster_archive.binary }}"
    follow: true
    get_checksum: false
    get_mime: false
    get_attributes: false
  register: cluster_binary
  when: cluster_archive.binary | length > 0

- name: Require an executable binary of {{ cluster_archive.name }}
  ansible.builtin.fail:
    msg: >-
      {{ cluster_archive.name }}_binary is {{ cluster_archive.binary }}, which is not the absolute path of a program on
      {{ inventory_hostname }}. No changes were made.
  when: cluster_archive.binary | length > 0 and not (cluster_binary.stat.executable | default(false) and cluster_archive.binary is abs)

- name: Prepare the release archive of {{ cluster_archive.name }}
  when: cluster_archive.binary | length == 0 and cluster_archive_dir not in cluster_machine.facts.programs.archives
  block:
    - name: Fetch the archive
      ansible.builtin.include_tasks: fetch_archive.yml

    - name: Add up the sizes of the host's archives
      ansible.builtin.set_fact:
        cluster_archive_sizes: >-
          {{ cluster_archive_sizes | default({}) | combine({cluster_archive.name: cluster_archive_file | paxos.twisted.installation_mb}) }}

    - name: Check the space for {{ cluster_archive.name }}
      ansible.builtin.fail:
        msg: "{{ inventory_hostname }}: {{ cluster_space_problems | first }}. No changes were made."
      vars:
        cluster_space_problems: "{{ cluster_machine.facts | paxos.twisted.space_problems(ansible_play_hosts | length, cluster_archive_sizes.values() | sum) }}"
      when: cluster_space_problems | length > 0
