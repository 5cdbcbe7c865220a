---
# Renew all certificates without downtime or restarts. The playbook waits until every node has loaded its new certificate.
#
#   ansible-playbook ansible/renew.yml

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: [paxosnodes]

- name: Run host preflight checks
  hosts: paxosnodes:clients:monitoring
  gather_facts: false
  become: true
  tags: [always]
  tasks:
    - name: Run host preflight checks
      ansible.builtin.include_role:
        name: cluster
        tasks_from: preflight_hosts

- name: Run cluster preflight checks
  hosts: paxosnodes
  gather_facts: false
  become: true
  any_errors_fatal: true
  tags: [always]
  tasks:
    - name: Run cluster preflight checks
      ansible.builtin.include_role:
        name: cluster
        tasks_from: preflight_cluster

- name: Issue new certificates
  hosts: paxosnodes:clients:monitoring:&paxos_available
  gather_facts: false
  any_errors_fatal: true
  tags: [always]
  tasks:
    - name: Refuse to go backward
      ansible.builtin.include_role:
        name: cluster
        tasks_from: preflight_rollback
      vars:
        cluster_unused_sources: [cluster_source, cluster_application_source]

    - name: Check the test load
      ansible.builtin.include_role:
        name: cluster
        tasks_from: check_load
        apply: {become: true}
      when: cluster_test_load_enabled | default(false) | bool

    - name: Reissue all certificates
      ansible.builtin.include_role:
        name: cluster
        tasks_from: secrets
      vars:
        cluster_renew_all: true

- name: Start the test load
  hosts: clients
  gather_facts: false
  become: true
  tasks:
    - name: Start the test load
      ansible.builtin.include_role:
        name: cluster
        tasks_from: start_load

- name: Install the node certificates
  hosts: paxosnodes
  gather_facts: false
  become: true
  any_errors_fatal: true
  tasks:
    - name: Install the certificate
      ansible.builtin.include_role:
        name: paxosnode
        tasks_from: renew

- name: Install the Prometheus certificate
  hosts: monitoring
  gather_facts: false
  become: true
  tags: [monitoring]
  tasks:
    - name: Install the certificate
      ansible.builtin.include_role:
        name: prometheus
        tasks_from: certificate

- name: Install the client certificates and verify the cluster
  hosts: clients
  gather_facts: false
  become: true
  tasks:
    - name: Install the certificate
      ansible.builtin.include_role:
        name: bankclient
        tasks_from: certificate

    - name: Stop the test load and verify the cluster
      ansible.builtin.include_role:
        name: cluster
        tasks_from: stop_load
