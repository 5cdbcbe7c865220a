---
# Unpack the archive that fetch_archive.yml has fetched into cluster_archive_dir, without its top-level directory.

- name: Install {{ cluster_archive.name }}
  when: cluster_archive_dir not in cluster_machine.facts.programs.archives
  block:
    - name: Create the installation directory
      paxos.twisted.paxos_files:
        files: [{path: "{{ cluster_archive_dir }}", state: directory}]

    - name: Upload the archive
      ansible.builtin.copy:
        src: "{{ cluster_archive_file }}"
        dest: "{{ cluster_archive_dir }}/"
        mode: "0600"
        directory_mode: "{{ '0755' if cluster_machine.facts.is_root else '0700' }}"
      diff: false

    - name: Unpack the archive
      ansible.builtin.shell:
        cmd: |
          set -e
          umask 022
          cd {{ cluster_archive_dir | quote }}
          tar --extract --strip-components=1 --no-same-owner --no-same-permissions --file={{ cluster_archive_file | basename }}
          rm {{ cluster_archive_file | basename }}
          sync --file-system .
          touch .complete
      changed_when: true
  rescue:
    - name: Report the failed installation
      ansible.builtin.fail:
        msg: "{{ cluster_install_error }}"
      when: ansible_failed_result is defined # with any_errors_fatal, healthy hosts also enter the rescue section
