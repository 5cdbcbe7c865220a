---
# Do everything that can refuse a deployment, without changing any host: inspect the hosts, check what will be installed,
# issue missing certificates and build the release. prepare.yml imports this playbook. So do those that change a host
# before they get there, because a refusal must come first.
#
# The importing playbook may set:
#
#   prepare_monitoring         Whether the monitoring will be deployed too.
#   preflight_may_create       Whether the playbook may create a cluster and a CA. Without it, both must exist.
#   preflight_may_be_partial   Whether hosts that are down may be left out.
#   preflight_checks_load      Whether the playbook runs the test load, if that is enabled.

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml

# any_errors_fatal is off so that unreachable hosts are reported together with all other problems.
- name: Run host preflight checks
  hosts: paxosnodes:clients:monitoring
  gather_facts: false
  strategy: linear
  become: true
  tags: [always]
  tasks:
    - name: Run host preflight checks
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: preflight_hosts

- name: Run cluster preflight checks
  hosts: paxosnodes:&paxos_available
  gather_facts: false
  strategy: linear
  become: true
  any_errors_fatal: true
  tags: [always]
  tasks:
    - name: Run cluster preflight checks
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: preflight_cluster

    # Otherwise, an upgrade with the wrong inventory, or after destroy.yml, would succeed with a new and empty cluster.
    - name: Check that there is a cluster to maintain
      ansible.builtin.fail:
        msg: >-
          None of the selected nodes has data, so there is no cluster to maintain. No changes were made. Check the inventory.
          To create a cluster, run deploy.yml, or restore.yml with a backup.
      when: not preflight_may_create | default(false) and cluster_found.values() | selectattr('data.has_log') | list | length == 0
      run_once: true

# With this pattern, the tasks that run once use the variables of the first node. paxos_available alone has no fixed order.
- name: Check what will be installed
  hosts: paxosnodes:clients:monitoring:&paxos_available
  gather_facts: false
  strategy: linear
  become: true
  any_errors_fatal: true
  tags: [always]
  tasks:
    - name: Check the release, the configuration, the network and the certificates
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: preflight_install
      vars:
        cluster_is_maintenance: "{{ not preflight_may_create | default(false) }}"

    - name: Check the test load
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: check_load
      when: preflight_checks_load | default(false) and cluster_test_load_enabled | default(false) | bool

# upgrade.yml does not touch monitoring.
- name: Check for existing monitoring services
  hosts: paxos_available
  gather_facts: false
  strategy: linear
  become: true
  any_errors_fatal: true
  tags: [monitoring]
  tasks:
    - name: Run the preflight checks for the node exporter
      ansible.builtin.include_role:
        name: paxos.twisted.node_exporter
        tasks_from: preflight
      when:
        - prepare_monitoring | default(false)

    - name: Run the preflight checks for Prometheus and Alertmanager
      ansible.builtin.include_role:
        name: paxos.twisted.prometheus
        tasks_from: preflight
      when:
        - prepare_monitoring | default(false)
        - inventory_hostname in groups['monitoring']

    - name: Run the preflight checks for Grafana
      ansible.builtin.include_role:
        name: paxos.twisted.grafana
        tasks_from: preflight
      when:
        - prepare_monitoring | default(false)
        - inventory_hostname in groups['monitoring']

- name: Build the release
  hosts: paxosnodes:clients:&paxos_available
  gather_facts: false
  strategy: linear
  become: true
  any_errors_fatal: true
  tags: [nodes, clients]
  tasks:
    - name: Build the release
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: build
