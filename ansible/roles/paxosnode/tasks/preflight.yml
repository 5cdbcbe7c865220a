---
# A stopped node's data directory is looked at with the program that is about to use it.
- name: Read the data directory
  ansible.builtin.command:
    argv: ["{{ cluster_home }}/bin/python", -m, paxos_twisted.storage.dump, "{{ cluster_node_data }}", --tail, "1"]
  register: paxosnode_dump
  changed_when: false
  failed_when: false
  when:
    - cluster_machine.facts.data.has_log
    - cluster_machine.facts.unit.pid is none

- name: Check that it is this node's
  ansible.builtin.assert:
    that:
      - paxosnode_dump.stdout is search('cluster +' ~ cluster_name ~ '\n')
      - paxosnode_dump.stdout is search('node +' ~ paxosnode_id ~ '\n')
      - paxosnode_dump.stdout is not search('(?m)^refused')
    fail_msg: >-
      {{ inventory_hostname }}: the data directory {{ cluster_node_data }} cannot be used by node {{ paxosnode_id }} of
      cluster {{ cluster_name }}. It says:
      {{ (paxosnode_dump.stdout ~ paxosnode_dump.stderr) | regex_replace(' +', ' ') | split('\n') | select | join('; ') | truncate(400) }}.
      Give the inventory the name and id that belong to it. If its data is not needed, type:
      ansible-playbook replace.yml -e replace_node={{ inventory_hostname }}
    quiet: true
  when: paxosnode_dump is not skipped

# One that runs goes on in the format of its cluster. After `paxosctl members upgrade` an older version does not know it.
- name: Ask a running node for its format
  ansible.builtin.uri:
    url: "{{ paxosnode_pages }}/status"
    client_cert: "{{ paxosnode_cert or omit }}"
    client_key: "{{ paxosnode_key or omit }}"
    validate_certs: false # the machine asks itself
    return_content: true
    timeout: 3
  register: paxosnode_now
  failed_when: false
  when: cluster_machine.facts.unit.pid is not none and cluster_machine.facts.unit.release != cluster_home

- name: Check that this version knows it
  ansible.builtin.command:
    argv:
      - "{{ cluster_home }}/bin/python"
      - -c
      - |-
        import sys
        from paxos_twisted.formats import problem_of
        problem = problem_of(int(sys.argv[1]))
        sys.exit(f"The cluster {problem}. No node was touched." if problem else 0)
      - "{{ paxosnode_now.json.format }}"
  changed_when: false
  when: paxosnode_now.json.format is defined
