---
# The inventory for your own hosts. This is the only file that you must edit.
#
#   1. ansible_host: each host's SSH address. If the hosts reach each other at another one, as in most clouds, add that as
#      paxosnode_address.
#   2. ansible_user: the SSH user. If sudo requires a password, pass --ask-become-pass. Without sudo, uncomment ansible_become.
#   3. Test the connection: ansible all -m ansible.builtin.ping
#
# Never change a node's paxosnode_id: its promises and votes are recorded under that ID.
# The playbooks contact only the hosts in the three groups below.
# For a five-node cluster, add node4 and node5.
all:
  vars:
    ansible_user: student
    # ansible_become: false
  children:
    paxosnodes:
      hosts:
        node1: {ansible_host: CHANGE_ME, paxosnode_id: 1}
        node2: {ansible_host: CHANGE_ME, paxosnode_id: 2}
        node3: {ansible_host: CHANGE_ME, paxosnode_id: 3}
    # Prometheus, Alertmanager, Grafana. Without a fourth host, replace the monitor entry with `node1:`.
    monitoring:
      hosts:
        monitor: {ansible_host: CHANGE_ME}
    # Where bankclient runs.
    clients:
      children:
        monitoring:
        paxosnodes:
