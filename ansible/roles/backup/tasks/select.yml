---
# Choose the hosts that run the job, and end the play for the others. Run this on all clients and nodes, after the
# cluster role's preflight_owner. A host that is down is left out, because a backup is needed most when something is broken.

- name: Read the installed settings
  ansible.builtin.include_tasks: inspect.yml
  when: backup_is_deployed

- name: Choose the hosts
  ansible.builtin.set_fact:
    backup_chosen: "{{ backup_wanted }}"
    backup_available: "{{ backup_wanted | select('in', backup_inspected) }}"
  vars:
    backup_inspected: >-
      {{ ansible_play_hosts | map('extract', hostvars) | selectattr('backup_state.installed', 'defined') | map(attribute='inventory_hostname') }}
    backup_with_job: "{{ backup_inspected | map('extract', hostvars) | selectattr('backup_state.installed') | map(attribute='inventory_hostname') }}"
    backup_unknown: >-
      {{ (groups.get('clients', []) + groups['paxosnodes']) | unique | map('extract', hostvars)
         | rejectattr('cluster_machine.facts', 'defined') | map(attribute='inventory_hostname') }}
    backup_candidates: "{{ backup_hosts or groups | paxos.twisted.choose_backup_hosts(backup_with_job, backup_unknown) }}"
    # A host without the job has no backups to verify, unless no host has it.
    backup_wanted: >-
      {{ backup_candidates | reject('in', backup_inspected | difference(backup_with_job)) if backup_verifies and backup_with_job
         else backup_candidates[:1] if backup_verifies else backup_candidates }}
  run_once: true

- name: Check the hosts that the user has named
  ansible.builtin.fail:
    msg: >-
      backup_hosts is {{ backup_hosts | to_json }}; it must be a list of hosts in the groups clients and paxosnodes.
      No changes were made.
  when: backup_hosts is string or backup_hosts is not subset(groups.get('clients', []) + groups['paxosnodes'])
  run_once: true

- name: Report the hosts that are left out
  when: backup_available != backup_chosen
  run_once: true
  vars:
    backup_absences: |-
      {% for host in backup_chosen | reject('in', backup_available) %}
      {% set machine = hostvars[host].cluster_machine | default({}) %}
      - {{ host }}: {{ 'it is excluded by --limit, or has failed' if host not in ansible_play_hosts
                       else 'the cluster is not deployed there; run deploy.yml' if machine.facts is defined
                       else machine.msg | paxos.twisted.unreachable_reason }}
      {% endfor %}
  block:
    - name: Require a backup host
      ansible.builtin.fail:
        msg: |-
          No backup host is available. No changes were made. If they are lost for good, remove them from the inventory.
          {{ backup_absences }}
      when: backup_available | length == 0

    - name: Warn about the backup hosts that are left out
      paxos.twisted.paxos_show:
        msg: |-
          WARNING: These backup hosts are left out, and keep the settings that they have. Repeat this command when they are back.
          {{ backup_absences }}

- name: Remove the jobs from a host that backup_hosts omits
  ansible.builtin.include_tasks: remove.yml
  when: not backup_verifies and backup_state.directory | default('') | length > 0 and backup_hosts | length > 0 and inventory_hostname not in backup_hosts

- name: Leave the other hosts alone
  ansible.builtin.meta: end_host
  when: inventory_hostname not in backup_available
