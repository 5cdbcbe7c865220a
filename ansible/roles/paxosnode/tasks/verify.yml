---
- name: Check the node's memory
  ansible.builtin.import_tasks: memory.yml

- name: Read the systemd unit's exposure score
  ansible.builtin.command:
    argv: [systemd-analyze, security, --no-pager, "{{ cluster_unit }}"]
  register: paxosnode_security
  changed_when: false
  failed_when: false # older versions of systemd cannot compute it
  check_mode: false
  when: cluster_machine.facts.is_root # sandboxing requires root

- name: Check that the systemd unit is hardened
  ansible.builtin.assert:
    that: paxosnode_exposure | float <= 2.0
    quiet: true
    fail_msg: >-
      {{ inventory_hostname }}: {{ cluster_unit }} has an exposure score of {{ paxosnode_exposure }}; the limit is 2.0.
      Run `systemd-analyze security {{ cluster_unit }}` on the host to see which settings are not in effect.
  vars:
    paxosnode_exposure: "{{ paxosnode_security.stdout | regex_search('exposure level for .*: ([0-9.]+)', '\\1') | first }}"
  when: paxosnode_security.rc | default(1) == 0
