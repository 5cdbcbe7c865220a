---
# Install the release and the configuration on all hosts, and start stopped nodes. Running nodes are not restarted unless
# deploy_stop_all is set, or prepare_may_restart_unavailable is set and none of them is ready. deploy.yml and
# upgrade.yml import this playbook.

- name: Run the preflight checks and build the release
  ansible.builtin.import_playbook: preflight.yml

- name: Keep the revocations that a restore would undo
  hosts: paxosnodes:clients:monitoring:&paxos_available
  gather_facts: false
  strategy: linear
  become: true
  any_errors_fatal: true
  tags: [nodes]
  tasks:
    - name: Save the cluster's revocations
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: save_revocations
      when: restore_backup is defined

- name: Prepare hosts without root
  hosts: paxos_available
  gather_facts: false
  strategy: linear
  become: true
  any_errors_fatal: true
  tags: [always] # with several tags, skipping any one of them would skip this play
  tasks:
    - name: Install daemonctl
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: daemonctl
      when: cluster_layout.manager == 'daemon' and ansible_run_tags | list != ['verify']

    - name: Prepare for a change of the host's name
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: host_name
      when: not cluster_machine.facts.is_root and ansible_run_tags | list != ['verify']

- name: Install the software
  hosts: paxosnodes:clients:&paxos_available
  gather_facts: false
  strategy: linear
  become: true
  any_errors_fatal: true
  tags: [nodes, clients]
  tasks:
    - name: Install the release
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: release

- name: Configure the nodes
  hosts: paxosnodes:&paxos_available
  gather_facts: false
  strategy: linear
  become: true
  any_errors_fatal: true
  tags: [nodes]
  roles:
    - role: paxos.twisted.paxosnode

# Stop the nodes only after the release and the configuration have been validated. Otherwise they might fail to start again.
- name: Make room for a restore
  hosts: paxosnodes:clients:monitoring:&paxos_available
  gather_facts: false
  strategy: linear
  become: true
  any_errors_fatal: true
  tags: [nodes]
  tasks:
    - name: Stop the old cluster and set its data aside
      ansible.builtin.include_role:
        name: paxos.twisted.paxosnode
        tasks_from: restore_stop
      when: restore_backup is defined

- name: Stop all nodes if that is requested, or if the cluster is down
  hosts: paxosnodes:&paxos_available
  gather_facts: false
  strategy: linear
  become: true
  any_errors_fatal: true
  tags: [nodes]
  tasks:
    # A command can stop or hang every node. Restarting one at a time would then wait forever for the others, and there is
    # no service to preserve. The retries outlast an election.
    - name: Find out whether any node is ready
      ansible.builtin.command:
        argv: ["{{ prepare_release }}/bin/paxosctl", --config, "{{ cluster_layout.node_dir }}/cluster.yml", --output=json, --timeout=2s, status]
      register: prepare_status
      changed_when: false
      failed_when: false
      until: not prepare_status | paxos.twisted.is_cluster_down
      retries: 4
      delay: 3
      ignore_errors: true
      run_once: true
      vars:
        prepare_release: "{{ cluster_layout.install_dir }}/{{ cluster_release.release }}"
      when: prepare_may_restart_unavailable | default(false) and cluster_machine.facts.unit.exists and not ansible_check_mode

    - name: Stop the node
      paxos.twisted.paxos_service:
        layout: "{{ cluster_layout }}"
        name: "{{ cluster_layout.units.paxosnode }}"
        state: stopped
      when:
        - deploy_stop_all | default(false) | bool or prepare_status | paxos.twisted.is_cluster_down
        - cluster_machine.facts.unit.exists

# This must follow the node preflight checks. The tools of a release that is too old for the cluster cannot even take a
# backup.
- name: Activate the release's command-line tools
  hosts: paxosnodes:clients:&paxos_available
  gather_facts: false
  strategy: linear
  become: true
  any_errors_fatal: true
  tags: [nodes, clients]
  tasks:
    - name: Activate the release's command-line tools
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: commands

- name: Start stopped nodes
  hosts: paxosnodes:&paxos_available
  gather_facts: false
  strategy: linear
  become: true
  any_errors_fatal: true
  tags: [nodes]
  tasks:
    - name: Start the node
      ansible.builtin.include_role:
        name: paxos.twisted.paxosnode
        tasks_from: start
