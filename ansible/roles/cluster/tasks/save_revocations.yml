---
# Copy the revocations in the cluster's state to cluster_cert_dir, so that they outlast the data. Run this in a play that
# includes the nodes, which may be running or stopped. It changes no host, and sets cluster_revocations:
#
#   read       The nodes whose revocations were read in full.
#   problems   Why those of the other nodes with data were not.

- name: Save the cluster's revocations
  when: cluster_security == 'tls' and cluster_authority is exists
  vars:
    cluster_play_facts: "{{ (hostvars | paxos.twisted.collect_facts(ansible_play_hosts)).values() }}"
    cluster_readings: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('cluster_reading.rc', 'defined') }}"
  block:
    - name: Read the node's revocations
      ansible.builtin.command:
        argv: >-
          {{ (['runuser', '--user=' ~ cluster_layout.node_account, '--'] if cluster_machine.facts.is_root else [])
             + [cluster_bin ~ '/python', '-IBc', lookup('ansible.builtin.file', 'read_revocations.py'), cluster_node_data, cluster_node_certs,
                cluster_host.id | string, cluster_host.address | paxos.twisted.host_port(cluster_host.http_port)] }}
        stdin: >-
          {{ cluster_revocation_modules
             | zip(query('ansible.builtin.file', *([cluster_project_dir] | product(cluster_revocation_modules) | map('path_join')))) | to_json }}
      register: cluster_reading
      changed_when: false
      failed_when: false
      check_mode: false
      no_log: true # the input is pages of code
      when: cluster_machine.facts.data.has_log or cluster_machine.facts.unit.active == 'active'

    - name: Add the revocations to the CA's files
      paxos.twisted.paxos_revocations:
        directory: "{{ cluster_secrets_dir }}"
        cutoffs: >-
          {{ cluster_readings | map(attribute='cluster_reading.stdout') + cluster_host_files | selectattr(0, 'eq', 'ca.cutoffs') | map('last') }}
        revoked_nodes: "{{ cluster_host_files | selectattr(0, 'eq', 'ca.revoked') | map('last') }}"
        members: "{{ cluster_inventory_nodes | map(attribute='id') }}"
      vars:
        # `paxosctl user revoke-credentials` writes to the host on which it runs.
        cluster_host_files: >-
          {{ cluster_play_facts | selectattr('authorities', 'eq', cluster_authorities) | map(attribute='certificates') | flatten(1) }}
      register: cluster_saved_revocations
      run_once: true

    - name: Record which nodes were read
      ansible.builtin.set_fact:
        cluster_revocations:
          read: "{{ cluster_readings | selectattr('cluster_reading.rc', 'eq', 0) | map(attribute='inventory_hostname') | intersect(groups['paxosnodes']) }}"
          problems: >-
            {{ cluster_failed | map(attribute='inventory_hostname') | zip(cluster_errors | map('regex_replace', '[.] .*', '')) | map('join', ': ') }}
      vars:
        cluster_failed: "{{ cluster_readings | rejectattr('cluster_reading.rc', 'eq', 0) }}"
        cluster_errors: >-
          {{ cluster_failed | map(attribute='cluster_reading.stderr') | map('default', 'the release cannot be run', true) | map('regex_search', '.*$') }}
      run_once: true

    - name: Name the revocations that were saved
      ansible.builtin.debug:
        msg: "Saved in {{ cluster_secrets_dir }}: the revocations of {{ cluster_saved_revocations.added | join(', ') }}"
      when: cluster_saved_revocations.added | length > 0
      run_once: true

    # Every revocation is on a majority of the nodes. Without a sign of an earlier deployment, there are none to miss.
    - name: Warn about revocations that may be lost
      paxos.twisted.paxos_show:
        msg: |-
          WARNING: The revocations of only {{ cluster_revocations.read | length }} of {{ groups['paxosnodes'] | length }} nodes could be read.
          {% for problem in cluster_revocations.problems %}
          - {{ problem }}
          {% endfor %}
          If you have revoked credentials or deleted users that {{ cluster_secrets_dir }}/ca.cutoffs does not list, repeat that in the next
          cluster that uses this CA.
      when:
        - 2 * cluster_revocations.read | length <= groups['paxosnodes'] | length
        - groups['paxosnodes'] is subset(ansible_play_hosts_all)
        - cluster_deployment_record is exists or cluster_play_facts | selectattr('config') | list | length > 0
      run_once: true

    - name: Replace the certificates that have been revoked
      ansible.builtin.include_tasks: secrets.yml
      when: cluster_secrets.path is defined and cluster_saved_revocations is changed
