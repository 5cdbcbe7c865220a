---
# A certificate is useless until the cluster has a user with its name. No user is ever deleted here, because an outdated
# inventory would then lock out a service that another operator has added.

- name: List the cluster's users
  ansible.builtin.command:
    argv: ["{{ cluster_bin }}/paxosctl", --config, "{{ cluster_client_config }}", --output, json, user, list]
  register: bankclient_users
  changed_when: false
  run_once: true

- name: Create the services' users, and set their permissions
  ansible.builtin.command:
    argv: >-
      {{ [cluster_bin ~ '/paxosctl', '--config', cluster_client_config, 'user', 'add', item.name]
         + ['--permission'] | product(item.permissions or []) | flatten }}
    expand_argument_vars: false
  loop: "{{ cluster_secrets.services }}"
  loop_control:
    label: "{{ item.name }}: {{ item.permissions | default(['no permissions'], true) | join(', ') }}"
  vars:
    bankclient_permissions: "{{ bankclient_users.stdout | from_json | items2dict(key_name='name', value_name='permissions') }}"
  changed_when: true
  when: >-
    item.name not in bankclient_permissions
    or (item.permissions is not none and item.permissions | symmetric_difference(bankclient_permissions[item.name]) | length > 0)
  run_once: true

# Deleting a user has revoked its certificate, and adding it again does not undo that.
- name: Name the services whose certificates may be revoked
  ansible.builtin.debug:
    msg: >-
      WARNING: The cluster had no user for the existing certificates of {{ bankclient_returned | join(', ') }}. If you have deleted
      such a user, its certificate is revoked; run renew.yml to get a new one.
  vars:
    bankclient_returned: >-
      {{ cluster_secrets.services | map(attribute='name') | reject('in', bankclient_users.stdout | from_json | map(attribute='name'))
         | reject('in', cluster_secrets.issued) }}
  when: bankclient_returned | length > 0 and cluster_machines.values() | selectattr('data.has_log') | list | length > 0 and restore_backup is not defined
  run_once: true
