---
# Renew all certificates without downtime or restarts. The playbook waits until every node has loaded its new certificate.
# Those of cluster_services are renewed in cluster_cert_dir, from where you copy them to the services.
#
#   ansible-playbook paxos.twisted.renew

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: [paxosnodes]

- name: Run host preflight checks
  hosts: paxosnodes:clients:monitoring
  gather_facts: false
  strategy: linear
  become: true
  tags: [always]
  vars:
    preflight_starts_nodes: false
  tasks:
    - name: Run host preflight checks
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: preflight_hosts

- name: Run cluster preflight checks
  hosts: paxosnodes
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

- name: Issue new certificates
  hosts: paxosnodes:clients:monitoring:&paxos_available
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  tags: [always]
  tasks:
    - name: Refuse to go backward
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: preflight_rollback
      vars:
        cluster_unused_sources: [cluster_source, cluster_application_source]

    - name: Check the test load
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: check_load
        apply: {become: true}
      when: cluster_test_load_enabled | default(false) | bool

    # A renewal usually follows a revocation, which from then on survives even the loss of all data.
    - name: Save the revocations
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: save_revocations
        apply: {become: true}

    - name: Reissue all certificates
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: secrets
      vars:
        cluster_renew_all: true

- name: Start the test load
  hosts: clients
  gather_facts: false
  strategy: linear
  become: true
  tasks:
    - name: Start the test load
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: start_load

- name: Install the node certificates
  hosts: paxosnodes
  gather_facts: false
  strategy: linear
  become: true
  any_errors_fatal: true
  tasks:
    - name: Install the certificate
      ansible.builtin.include_role:
        name: paxos.twisted.paxosnode
        tasks_from: renew

- name: Update the CA that the node exporters trust
  hosts: paxosnodes:clients:monitoring
  gather_facts: false
  strategy: linear
  become: true
  tags: [monitoring]
  tasks:
    - name: Install the CA's certificate
      ansible.builtin.include_role:
        name: paxos.twisted.node_exporter
        tasks_from: certificate
      when: >-
        'paxos-node-exporter' in cluster_machine.facts.units
        or cluster_machine.facts.package_owners.node_exporter == cluster_name | default('lab') | string

- name: Install the Prometheus certificate
  hosts: monitoring
  gather_facts: false
  strategy: linear
  become: true
  tags: [monitoring]
  tasks:
    - name: Install the certificate
      ansible.builtin.include_role:
        name: paxos.twisted.prometheus
        tasks_from: certificate

- name: Install the client certificates and verify the cluster
  hosts: clients
  gather_facts: false
  strategy: linear
  become: true
  tasks:
    - name: Install the certificate
      ansible.builtin.include_role:
        name: paxos.twisted.bankclient
        tasks_from: certificate

    - name: Stop the test load and verify the cluster
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: stop_load
      vars:
        # A node whose disk is full is not ready, but it has loaded its certificate like the others.
        cluster_skipped_ids: "{{ cluster_inventory_nodes | selectattr('host', 'in', cluster_machines | paxos.twisted.full_disk_hosts) | map(attribute='id') }}"

    - name: Say where the services' certificates are
      ansible.builtin.include_role:
        name: paxos.twisted.bankclient
        tasks_from: renewed
