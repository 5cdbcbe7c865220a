---
# The job's program and units come from this checkout.
- name: Refuse to go backward
  ansible.builtin.import_role:
    name: paxos.twisted.cluster
    tasks_from: preflight_rollback
    public: true
  vars:
    cluster_unused_sources: [cluster_application_source, cluster_cert_dir]

- name: Read the installed settings, unless the selection of hosts has
  ansible.builtin.include_tasks: inspect.yml
  when: backup_available is not defined

# The role's defaults refer to these, so a setting changes only if the inventory or the command line names it.
- name: Keep the settings that are not named
  ansible.builtin.set_fact:
    backup_unnamed: "{{ hostvars | paxos.twisted.unnamed_backup_settings(inventory_hostname, ansible_play_hosts) }}"

- name: Check the retention
  ansible.builtin.fail:
    msg: backup_retention_count is {{ backup_retention_count }}; it must be 1 or more. No changes were made.
  when: backup_retention_count | int < 1

- name: Find out whether the command line names the retention
  ansible.builtin.set_fact:
    backup_retention_is_given: "{{ backup_retention_count != '' }}"
  vars:
    backup_retention_count: "" # only -e and a role's parameters override a task's variables

# The inventory may be older than an earlier -e, and taking a backup must not delete what that has asked to keep.
- name: Keep a retention that is higher than the inventory's
  when: not backup_retention_is_given and backup_retention_count | int < backup_state.installed.retention_count | default(0)
  block:
    - name: Report that the retention is not lowered
      ansible.builtin.debug:
        msg: >-
          WARNING: {{ inventory_hostname }} goes on keeping {{ backup_state.installed.retention_count }} backups, although the inventory says
          {{ backup_retention_count }}. To delete the others, run backup.yml with -e backup_retention_count={{ backup_retention_count }}.

    - name: Keep the installed retention
      ansible.builtin.set_fact:
        backup_retention_count: "{{ backup_state.installed.retention_count }}"

- name: Check the backup directory
  ansible.builtin.import_role:
    name: paxos.twisted.cluster
    tasks_from: preflight_backups
    public: true

- name: Check the test load
  ansible.builtin.include_role:
    name: paxos.twisted.cluster
    tasks_from: check_load
  when: backup_has_load

- name: Schedule the job
  ansible.builtin.import_tasks: schedule.yml

- name: Start the test load
  ansible.builtin.include_role:
    name: paxos.twisted.cluster
    tasks_from: start_load
  when: backup_has_load

- name: Run the job once
  ansible.builtin.shell: "{{ backup_argv | map('quote') | join(' ') }} 2>&1"
  environment: "{{ backup_service.environment }}"
  register: backup_result
  changed_when: backup_result.stdout is search('(?m)^deleted ')
  failed_when: false

- name: Stop the test load and verify the cluster
  ansible.builtin.include_role:
    name: paxos.twisted.cluster
    tasks_from: stop_load
  vars:
    cluster_skipped_ids: "{{ cluster_inventory_nodes | map(attribute='id') }}" # a backup needs no particular node
  # A test restore must also work when the cluster is down.
  when: backup_has_load or (not backup_verifies and backup_is_client)

# This precedes the check, because an older backup is worth having if the newest one is damaged.
- name: Copy the verified backup to the controller
  ansible.builtin.include_tasks: fetch.yml
  when: backup_verifies and backup_fetch_dir | length > 0 and backup_result.stdout | default('') is search(backup_restored_pattern)

- name: Check that the job succeeded
  ansible.builtin.assert:
    that: backup_result.rc == 0
    success_msg: "{{ backup_result.stdout }}"
    fail_msg: "{{ backup_job.description }} failed: {{ backup_result.stdout }}"
  when: not ansible_check_mode
