---
# Check that the hosts can reach each other's ports. Without this, a firewall shows only as nodes that never become ready.
#
# A running cluster needs the check too. A firewall blocks only new connections, so if one is enabled after the deployment,
# the cluster keeps working on its open ones. The restarts of the next upgrade would then cost it the quorum.

- name: Plan the test of the connections
  ansible.builtin.set_fact:
    cluster_connections: "{{ cluster_machines | paxos.twisted.plan_connections(cluster_inventory_hosts, groups, cluster_deploys_monitoring) }}"
  run_once: true

- name: Open the ports of the services that are not running
  paxos.twisted.paxos_ports:
    listen: "{{ cluster_connections[inventory_hostname].listen }}"
    ips: "{{ cluster_machine.facts.address.local_ips }}"
  register: cluster_stand_in
  when: cluster_connections[inventory_hostname].listen | length > 0

- name: Connect to the other hosts
  paxos.twisted.paxos_ports:
    connect: "{{ cluster_connections[inventory_hostname].connect }}"
  register: cluster_probe
  when: cluster_connections[inventory_hostname].connect | length > 0

- name: Close the ports again
  paxos.twisted.paxos_ports:
    stop: "{{ cluster_stand_in.name }}"
  when: cluster_stand_in.name is defined

# A node that keeps crashing had its ports open when the host was inspected, and may refuse connections by now. That says
# nothing about the network, and must not block the upgrade that delivers the fix.
- name: Check whether the node is still the same process
  ansible.builtin.stat:
    path: /proc/{{ cluster_machine.facts.unit.pid }}
  register: cluster_node_process
  when:
    - cluster_machine.facts.unit.pid is not none
    - ansible_play_hosts | map('extract', hostvars, 'cluster_probe') | map(attribute='failures', default=[]) | select | length > 0

- name: Refuse to deploy to hosts that cannot reach each other
  ansible.builtin.fail:
    msg: |-
      The hosts cannot reach each other. No changes were made. If a host has a firewall, run one of its commands there:
      {% for problem in cluster_problems %}
      - {{ problem }}
      {% endfor %}
      These commands admit everyone, so restrict the sources on a public network. In a cloud, also check the security groups.
      If the hosts should use other addresses, set paxosnode_address. To skip this check, add -e cluster_check_ports=no.
  vars:
    cluster_probes: "{{ ansible_play_hosts | map('extract', hostvars, 'cluster_probe') }}"
    cluster_failures: "{{ dict(ansible_play_hosts | zip(cluster_probes | map(attribute='failures', default=[]))) }}"
    cluster_processes: "{{ ansible_play_hosts | map('extract', hostvars, 'cluster_node_process') }}"
    cluster_is_running: "{{ dict(ansible_play_hosts | zip(cluster_processes | map(attribute='stat.exists', default=true))) }}"
    cluster_problems: "{{ cluster_failures | paxos.twisted.connection_problems(cluster_is_running) }}"
  when: cluster_problems | length > 0
  run_once: true
