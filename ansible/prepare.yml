---
# Install the release and the configuration on all hosts, and start stopped nodes. Running nodes are not restarted unless
# deploy_stop_all is set. deploy.yml and upgrade.yml import this playbook.

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml

# any_errors_fatal is off so that unreachable hosts are reported together with all other problems.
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
  hosts: paxosnodes:&paxos_available
  gather_facts: false
  become: true
  any_errors_fatal: true
  tags: [always]
  tasks:
    - name: Run cluster preflight checks
      ansible.builtin.include_role:
        name: cluster
        tasks_from: preflight_cluster

- name: Check what will be installed
  hosts: paxos_available
  gather_facts: false
  become: true
  any_errors_fatal: true
  tags: [always]
  tasks:
    - name: Check the release, the configuration, the network and the certificates
      ansible.builtin.include_role:
        name: cluster
        tasks_from: preflight_install

# This precedes the first change to any host. deploy.yml enables it; upgrade.yml does not touch monitoring.
- name: Check for existing monitoring services
  hosts: paxos_available
  gather_facts: false
  become: true
  any_errors_fatal: true
  tags: [monitoring]
  tasks:
    - name: Run the preflight checks for the node exporter
      ansible.builtin.include_role:
        name: node_exporter
        tasks_from: preflight
      when:
        - prepare_monitoring | default(false)

    - name: Run the preflight checks for Prometheus and Alertmanager
      ansible.builtin.include_role:
        name: prometheus
        tasks_from: preflight
      when:
        - prepare_monitoring | default(false)
        - inventory_hostname in groups['monitoring']

    - name: Run the preflight checks for Grafana
      ansible.builtin.include_role:
        name: grafana
        tasks_from: preflight
      when:
        - prepare_monitoring | default(false)
        - inventory_hostname in groups['monitoring']

- name: Prepare hosts that run daemons
  hosts: paxos_available
  gather_facts: false
  become: true
  any_errors_fatal: true
  tags: [always] # with several tags, skipping any one of them would skip this play
  tasks:
    - name: Install daemonctl
      ansible.builtin.include_role:
        name: cluster
        tasks_from: daemonctl
      when: cluster_layout.manager == 'daemon' and ansible_run_tags | list != ['verify']

- name: Install the software
  hosts: paxosnodes:clients:&paxos_available
  gather_facts: false
  become: true
  any_errors_fatal: true
  tags: [nodes, clients]
  tasks:
    - name: Build the release
      ansible.builtin.include_role:
        name: cluster
        tasks_from: build

    - name: Install the release
      ansible.builtin.include_role:
        name: cluster
        tasks_from: release

- name: Configure the nodes
  hosts: paxosnodes:&paxos_available
  gather_facts: false
  become: true
  any_errors_fatal: true
  tags: [nodes]
  roles:
    - role: paxosnode

# Stop the nodes only after the release and the configuration have been validated. Otherwise they might fail to start again.
- name: Stop all nodes if deploy_stop_all is set
  hosts: paxosnodes:&paxos_available
  gather_facts: false
  become: true
  any_errors_fatal: true
  tags: [nodes]
  tasks:
    - name: Stop the node
      paxos_service:
        layout: "{{ cluster_layout }}"
        name: "{{ cluster_layout.units.paxosnode }}"
        state: stopped
      when:
        - deploy_stop_all | default(false) | bool
        - cluster_machine.facts.unit.exists

# This must follow the node preflight checks. The tools of a release that is too old for the cluster cannot even take a
# backup.
- name: Activate the release's command-line tools
  hosts: paxosnodes:clients:&paxos_available
  gather_facts: false
  become: true
  any_errors_fatal: true
  tags: [nodes, clients]
  tasks:
    - name: Activate the release's command-line tools
      ansible.builtin.include_role:
        name: cluster
        tasks_from: commands

- name: Start stopped nodes
  hosts: paxosnodes:&paxos_available
  gather_facts: false
  become: true
  any_errors_fatal: true
  tags: [nodes]
  tasks:
    - name: Start the node
      ansible.builtin.include_role:
        name: paxosnode
        tasks_from: start
