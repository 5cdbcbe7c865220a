---
# Set paxosnode_newest to the newest intact backup on the play's hosts or on the controller, and copy it to the controller.

- name: Look for backups
  ansible.builtin.import_role:
    name: paxos.twisted.backup
    tasks_from: find
    public: true

# The controller's copy may be the last one, or the only one in a directory that the hosts still know of.
- name: Look for backups on the controller
  paxos.twisted.paxos_backups:
    name: "{{ cluster_name | string }}"
    layout: "{{ cluster_layout | combine({'manager': '', 'unit_dir': paxosnode_fetch_dir, 'backup_dir': paxosnode_fetch_dir}) }}"
    find: true
  register: paxosnode_controller_search
  delegate_to: localhost
  run_once: true
  vars:
    ansible_connection: paxos.twisted.paxos_controller

- name: Choose the newest backup
  ansible.builtin.set_fact:
    paxosnode_newest: "{{ paxosnode_searches | paxos.twisted.newest_backup }}"
    paxosnode_damaged: "{{ paxosnode_searches | selectattr('damaged') | items2dict(key_name='host', value_name='damaged') }}"
  run_once: true

- name: Require a backup
  ansible.builtin.fail:
    msg: |-
      There is no intact backup of cluster {{ cluster_name }} on {{ ansible_play_hosts | join(', ') }} or the controller. No changes were made.
      {% for host, paths in paxosnode_damaged.items() %}
      On {{ host }}, these are damaged: {{ paths | join(', ') }}
      {% endfor %}
      Name the hosts' directory with -e backup_dir=DIRECTORY, or a file on the controller with -e paxosnode_restore_from=FILE.
  when: paxosnode_newest | length == 0
  run_once: true

- name: Create the controller's backup directory
  ansible.builtin.file:
    path: "{{ paxosnode_fetch_dir }}"
    state: directory
    mode: "0700"
  changed_when: false
  check_mode: false
  delegate_to: localhost
  run_once: true
  vars:
    ansible_connection: paxos.twisted.paxos_controller

- name: Fetch the backup
  ansible.builtin.fetch:
    src: "{{ paxosnode_newest.path }}"
    dest: "{{ paxosnode_fetch_dir }}/"
    flat: true
  register: paxosnode_fetched
  changed_when: false
  check_mode: false
  when: inventory_hostname == paxosnode_newest.host
