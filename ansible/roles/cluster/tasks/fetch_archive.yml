---
# Put a tar archive into the controller's cache. The hosts need no internet access.
# cluster_archive has these keys:
#
#   name       The prefix of the role variables that describe the archive.
#   source     A URL, or a path on the controller.
#   checksum   sha256: followed by the digest, or by the URL of a file that lists it.

- name: Require the checksum of {{ cluster_archive.name }}
  ansible.builtin.fail:
    msg: Set {{ cluster_archive.name }}_checksum to sha256:DIGEST, where DIGEST is the archive's SHA-256 digest. No changes were made.
  when: cluster_archive.checksum is not match('sha(256|512):.')

- name: Fetch and verify {{ cluster_archive.source }}
  when: cluster_archive_file is not file # Only verified files enter the cache.
  check_mode: false
  delegate_to: localhost
  vars:
    ansible_connection: paxos.twisted.paxos_controller
  block:
    - name: Record which archive the host needs
      ansible.builtin.set_fact:
        cluster_missing_archive: "{{ cluster_archive_file }}"

    - name: Create the archive cache
      ansible.builtin.file:
        path: "{{ cluster_archive_file | dirname }}"
        state: directory
        mode: "0755"
      changed_when: false

    - name: Download the archive once
      # Hosts with the same architecture share an archive. Each attempt would add its own timeout.
      when: >-
        inventory_hostname == ansible_play_hosts | map('extract', hostvars) | selectattr('cluster_missing_archive', 'defined')
        | selectattr('cluster_missing_archive', 'equalto', cluster_archive_file) | map(attribute='inventory_hostname') | first
      block:
        # get_url looks for the archive's name, but Grafana's file has a path from its build (Grafana issue 124709).
        - name: Read the archive's own checksum file
          ansible.builtin.uri:
            url: "{{ cluster_archive.source }}.sha256"
            return_content: true
            timeout: 10
          when: cluster_archive.checksum == 'sha256:' ~ cluster_archive.source ~ '.sha256'
          register: cluster_checksum_file
          failed_when: false # The next task tries again, and reports the error.

        - name: Fetch and verify the archive
          ansible.builtin.get_url:
            url: >-
              {{ cluster_archive.source if '://' in cluster_archive.source
                 else 'file://' ~ [cluster_base_dir, cluster_archive.source | expanduser] | path_join }}
            checksum: "{{ 'sha256:' ~ cluster_digests[0] if cluster_digests else cluster_archive.checksum }}"
            dest: "{{ cluster_archive_file }}"
            mode: "0644"
          vars:
            cluster_digests: "{{ cluster_checksum_file.content | default('') | regex_findall('^[0-9a-f]{64}') }}"
          changed_when: false
          register: cluster_fetched
          ignore_errors: true

    - name: Explain how to do without the download
      ansible.builtin.fail:
        msg: >-
          The controller cannot fetch and verify {{ cluster_archive.source }}: {{ cluster_fetched.msg }}. If it needs a proxy, export
          https_proxy. Otherwise, download the archive elsewhere, and set {{ cluster_archive.name }}_archive to its path and
          {{ cluster_archive.name }}_checksum to sha256:DIGEST.
          {{ 'To deploy without monitoring, add --skip-tags monitoring.' if cluster_archive.port is defined else '' }}
      when: cluster_fetched is failed
