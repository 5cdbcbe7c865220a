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
      {{ 'replace.yml' | paxos.twisted.playbook_command(ansible_inventory_sources) }} -e replace_node={{ inventory_hostname }}
    quiet: true
  when:
    - paxosnode_dump is not skipped
    # A node that keeps crashing may have been restarted since its host was inspected. It then counts as running, because
    # refusing its directory would block the upgrade that delivers the fix.
    - not (cluster_machine.facts.unit.active == 'activating' and 'is in use by process' in paxosnode_dump.stderr)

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

# The node would refuse an unsupported format or edited application code anyway, but only after it has been stopped.
- name: Check that the release supports the cluster's format and application version
  ansible.builtin.command:
    cmd: >-
      {{ cluster_home }}/bin/paxosctl upgrade check {{ cluster_application }} --format {{ paxosnode_now.json.format }}
      {% if paxosnode_now.json.application_version.fingerprint | default('') and paxosnode_now.json.learner is none %}
      --application-version {{ paxosnode_now.json.application_version.number }} {{ paxosnode_now.json.application_version.fingerprint }}
      {{ '--schema ' ~ paxosnode_now.json.application_version.schema if paxosnode_now.json.application_version.schema is defined else '' }}
      {% endif %}
  changed_when: false
  when: paxosnode_now.json.format is defined
