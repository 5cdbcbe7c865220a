---
# Inspect a stopped node's data directory with the release that is about to use it.
- name: Read the data directory
  ansible.builtin.command:
    argv:
      - "{{ cluster_home }}/bin/python"
      - -m
      - paxos_twisted.storage.dump
      - "{{ cluster_node_data }}"
      - --cluster={{ cluster_name }}
      - --node-id={{ paxosnode_id }}
      - --tail=1
  register: paxosnode_dump
  changed_when: false
  failed_when: false
  when:
    - cluster_machine.facts.data.has_log
    - cluster_machine.facts.unit.pid is none

- name: Check that the node can start from the data directory
  ansible.builtin.assert:
    that:
      # Status 1 means damage that the node can recover from. An uncaught exception also exits with 1, but writes to stderr.
      - paxosnode_dump.rc == 0 or (paxosnode_dump.rc == 1 and paxosnode_dump.stderr == '')
    fail_msg: >-
      {{ inventory_hostname }}: the data directory {{ cluster_node_data }} cannot be used by node {{ paxosnode_id }} of
      cluster {{ cluster_name }}. Details:
      {{ (paxosnode_dump.stdout ~ paxosnode_dump.stderr) | regex_replace(' +', ' ') | split('\n') | select | join('; ') | truncate(400) }}.
      Set cluster_name and paxosnode_id to match the directory. If you no longer need its data, run:
      ansible-playbook replace.yml -e replace_node={{ inventory_hostname }}
    quiet: true
  when: paxosnode_dump is not skipped

# After `paxosctl upgrade finalize`, the cluster uses a format version that older releases do not support.
- name: Query the running node's format version
  ansible.builtin.uri:
    url: "{{ paxosnode_api_url }}/status"
    use_proxy: false
    client_cert: "{{ paxosnode_cert or omit }}"
    client_key: "{{ paxosnode_key or omit }}"
    validate_certs: false # the host connects to its own node
    return_content: true
    timeout: 3
  register: paxosnode_now
  failed_when: false
  when: cluster_machine.facts.unit.pid is not none and cluster_machine.facts.unit.release != cluster_home

- name: Check that the release supports the cluster's format version
  ansible.builtin.command:
    argv:
      - "{{ cluster_home }}/bin/python"
      - -c
      - |-
        import sys
        from paxos_twisted.common.format_version import describe_incompatibility
        problem = describe_incompatibility(int(sys.argv[1]))
        sys.exit(f"The cluster {problem}. No node was modified." if problem else 0)
      - "{{ paxosnode_now.json.format }}"
  changed_when: false
  when: paxosnode_now.json.format is defined

# The node would refuse edited application code anyway, but only after it has been stopped.
- name: Check that the release contains the active application version
  ansible.builtin.command:
    argv:
      - "{{ cluster_home }}/bin/python"
      - -c
      - |-
        import sys
        from paxos_twisted.apps.registry import find_application
        from paxos_twisted.protocol.command import ApplicationVersion
        from paxos_twisted.statemachine.versions import get_installed_versions
        name, number, fingerprint = sys.argv[1].rsplit(":", 2)
        installed = get_installed_versions(find_application(name).state_machine())
        problem = installed.describe_incompatibility(ApplicationVersion(int(number), fingerprint))
        sys.exit(f"The cluster {problem}. No node was modified." if problem else 0)
      - "{{ cluster_application }}:{{ paxosnode_now.json.application_version.number }}:{{ paxosnode_now.json.application_version.fingerprint }}"
  changed_when: false
  when:
    - paxosnode_now.json.application_version.fingerprint | default('') != ''
    - paxosnode_now.json.learner is none
