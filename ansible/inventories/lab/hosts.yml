---
# Your machines. Edit this file; nothing else needs editing.
#
#   1. ansible_host: the address of each machine, as the other machines reach it too.
#   2. ansible_user: who you log in as. That user must be able to use sudo (with a password: --ask-become-pass).
#   3. Try it: ansible all -m ansible.builtin.ping
#
# A node keeps its paxosnode_id for ever: what it has promised, it has promised under this number.
# For five machines add node4 and node5.
all:
  vars:
    ansible_user: student
  children:
    paxosnodes:
      hosts:
        node1: {ansible_host: CHANGE_ME, paxosnode_id: 1}
        node2: {ansible_host: CHANGE_ME, paxosnode_id: 2}
        node3: {ansible_host: CHANGE_ME, paxosnode_id: 3}
    # Prometheus, Alertmanager, Grafana. If you have no fourth machine, write `node1:` in place of the line of monitor.
    monitoring:
      hosts:
        monitor: {ansible_host: CHANGE_ME}
    # Where bankclient runs.
    clients:
      children:
        monitoring:
        paxosnodes:
