---
# Check what is about to be installed, and whether it can work there. Run this on all available hosts, after
# preflight_cluster.yml and before the first change.

- name: Refuse to go backward
  ansible.builtin.import_tasks: preflight_rollback.yml
  when: not cluster_only_verifies

# The hosts check the file again, with their release and with a custom application, which the controller may not have.
- name: Check the new configuration
  ansible.builtin.command:
    argv: ["{{ ansible_playbook_python }}", -m, paxos_twisted.cli.main, config, check, /dev/stdin, --as, cluster.yml]
    stdin: "{{ cluster_config_content | regex_replace('(?m)^application: .*', 'application: ' ~ cluster_builtin_application) }}"
  environment:
    PYTHONPATH: "{{ cluster_source_dir }}:{{ cluster_source_dir }}/client"
  register: cluster_config_check
  changed_when: false
  failed_when: cluster_config_check.rc == 2 # any other error means that the controller cannot run cluster_source
  check_mode: false
  run_once: true
  delegate_to: localhost
  vars:
    ansible_connection: paxos.twisted.paxos_controller
    cluster_builtin_application: "{{ 'bank' if cluster_client[0] == 'paxosclient' and cluster_application != 'etcd' else cluster_application }}"
  # Another release may reject a setting that has not changed.
  when: cluster_machine.facts.config != cluster_config_content or cluster_machine.facts.programs.source != cluster_sources | paxos.twisted.describe_source

- name: Check the network
  ansible.builtin.import_tasks: preflight_network.yml
  when: cluster_check_ports | bool

# This comes last, because it may write to cluster_cert_dir.
- name: Prepare the certificates
  ansible.builtin.import_tasks: secrets.yml
