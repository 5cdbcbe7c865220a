---
# Check the backup on the controller, require a confirmation, and set restore_backup. Run this on all hosts. It changes none.

- name: Locate the backup
  ansible.builtin.set_fact:
    paxosnode_backup_path: >-
      {{ paxosnode_restore_from | expanduser | realpath if paxosnode_restore_from
         else hostvars[paxosnode_newest.host].paxosnode_fetched.dest if paxosnode_newest.host in ansible_play_hosts else paxosnode_newest.path }}
  run_once: true

# An export can be checked only with its application's code, which the nodes do in restore_trial.yml.
- name: Verify the backup's checksums
  ansible.builtin.command:
    argv: ["{{ ansible_playbook_python }}", -m, paxos_twisted.cli.main, --output, json, backup, --verify, "{{ paxosnode_backup_path }}"]
  environment:
    PYTHONPATH: "{{ cluster_project_dir }}:{{ cluster_project_dir }}/client"
  register: paxosnode_verified
  changed_when: false
  failed_when: false
  check_mode: false
  delegate_to: localhost
  run_once: true
  vars:
    ansible_connection: paxos.twisted.paxos_controller
  when: not paxosnode_backup_path.endswith('.jsonl')

- name: Refuse a damaged backup
  ansible.builtin.fail:
    msg: "The backup cannot be restored. No changes were made. {{ paxosnode_verified.stderr }}"
  when: paxosnode_verified.rc | default(0) != 0
  run_once: true

- name: Describe the backup # noqa: var-naming[no-role-prefix] (the playbooks and several roles read it)
  ansible.builtin.set_fact:
    restore_backup:
      path: "{{ paxosnode_backup_path }}"
      digest: "{{ paxosnode_digest }}"
      header: "{{ paxosnode_header }}"
      description: "{{ paxosnode_backup_path | paxos.twisted.describe_backup(paxosnode_header, paxosnode_newest | default({})) }}"
      damaged: "{{ paxosnode_damaged | default({}) }}"
      replaced_hosts: "{{ paxosnode_machines | paxos.twisted.replaced_hosts(paxosnode_digest) }}"
      stranded_hosts: "{{ paxosnode_machines | paxos.twisted.stranded_hosts }}"
  vars:
    paxosnode_digest: "{{ paxosnode_backup_path | paxos.twisted.file_digest }}"
    paxosnode_header: "{{ paxosnode_verified.stdout | default('{}') | from_json }}"
    paxosnode_machines: "{{ hostvars | paxos.twisted.collect_facts(groups['paxosnodes']) }}"
  run_once: true

# The nodes know a custom application by the name in its code, and compare that in restore_trial.yml.
- name: Refuse the backup of another application
  ansible.builtin.fail:
    msg: >-
      {{ restore_backup.description }}, is for the application {{ restore_backup.header.application }}, but cluster_application is
      {{ cluster_application }}. No changes were made.
  when:
    - cluster_application in ['bank', 'kv', 'chat', 'auction', 'etcd']
    - restore_backup.header.application | default(cluster_application) != cluster_application
  run_once: true

# Hosts that were reinstalled cannot tell that the cluster had a CA, but its clients still depend on it.
- name: Refuse to give the cluster another CA by accident
  ansible.builtin.fail:
    msg: >-
      {{ cluster_authority | normpath }} does not exist, and a new CA would lock out all clients of cluster {{ cluster_name }}.
      No changes were made. Restore cluster_cert_dir. Only if it is lost, add -e restore_new_ca=yes and give the clients new certificates.
  when:
    - cluster_security == 'tls' and cluster_authority is not exists
    - restore_backup.header.cluster | default('') == cluster_name | string or cluster_deployment_record is exists
    - not restore_new_ca | default(false) | bool and confirm_ca is not defined
  run_once: true

# Data directories that look empty may just be unmounted, so only a named file on new hosts needs no confirmation.
- name: Require the cluster's name as confirmation
  ansible.builtin.fail:
    msg: |-
      This restores {{ restore_backup.description }}.
      {% for host, paths in restore_backup.damaged.items() %}
      On {{ host }}, backups that may be newer are damaged: {{ paths | join(', ') }}
      {% endfor %}
      {% if restore_backup.replaced_hosts %}
      It stops cluster {{ cluster_name }}, and sets aside the data of {{ restore_backup.replaced_hosts | join(', ') }}.
      {% endif %}
      {% if restore_backup.stranded_hosts %}
      The memory of {{ restore_backup.stranded_hosts | join(', ') }} may hold newer data. To restore that instead, save it with `paxosctl backup FILE`.
      {% endif %}
      Clients will not find the writes that came after the backup.
      No changes were made. To proceed, pass the cluster's name: -e confirm={{ cluster_name }}
  when:
    - confirm | default('') | string != cluster_name | string
    - >-
      confirm is defined or not paxosnode_restore_from or cluster_deployment_record is exists or restore_backup.replaced_hosts | length > 0
      or cluster_machines.values() | selectattr('cluster') | list | length > 0
  run_once: true
