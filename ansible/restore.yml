---
# Replace the cluster's data with a backup, whether the cluster is running, dead or not deployed at all. The backup is checked
# first, and the old data is set aside on each node. The CA, the clients' credentials and the backup timers stay as they are.
# Without confirm=NAME, it only says what it would do, unless a file is named and the cluster was never deployed.
# If it is interrupted, run it again.
#
#   ansible-playbook paxos.twisted.restore -e confirm=NAME                                  the newest intact backup
#   ansible-playbook paxos.twisted.restore -e confirm=NAME -e paxosnode_restore_from=FILE   a file on the controller

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: [paxosnodes]

- name: Run host preflight checks
  hosts: paxosnodes:clients:monitoring
  gather_facts: false
  strategy: linear
  become: true
  tags: [always]
  vars:
    preflight_sets_data_aside: true
  tasks:
    - name: Check that the backup file exists
      ansible.builtin.fail:
        msg: "{{ paxosnode_restore_from | expanduser | realpath }} is not a file on the controller. No changes were made."
      when: paxosnode_restore_from | default('') | length > 0 and paxosnode_restore_from | expanduser is not file
      run_once: true

    # Otherwise, the playbook would succeed without restoring anything.
    - name: Check that the tags select the nodes
      ansible.builtin.fail:
        msg: A restore needs the tasks with the tag "nodes". No changes were made.
      when: "'nodes' in ansible_skip_tags or ansible_run_tags | intersect(['all', 'nodes']) | length == 0"
      run_once: true

    - name: Run host preflight checks
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: preflight_hosts

- name: Choose the backup, check it and confirm the restore
  hosts: paxosnodes:clients:monitoring:&paxos_available
  gather_facts: false
  strategy: linear
  become: true
  any_errors_fatal: true
  tags: [always]
  tasks:
    - name: Fetch the newest backup
      ansible.builtin.import_role:
        name: paxos.twisted.paxosnode
        tasks_from: restore_newest
        public: true
      when: paxosnode_restore_from | length == 0

    - name: Check the backup and the confirmation
      ansible.builtin.import_role:
        name: paxos.twisted.paxosnode
        tasks_from: restore_plan
        public: true

- name: Deploy the cluster with the backup's state
  ansible.builtin.import_playbook: deploy.yml
  vars:
    preflight_sets_data_aside: true
