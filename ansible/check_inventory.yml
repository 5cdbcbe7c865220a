---
# Validate the inventory and --limit without connecting to any host. Every other playbook imports this one first, because
# Ansible itself exits with status 0 when no host matches.
#
#   ansible-playbook paxos.twisted.check_inventory
#
# The importing playbook may set:
#
#   preflight_required_hosts   Host patterns. Each must match a host that --limit selects.
#   preflight_strict           Whether to validate group sizes, node IDs, addresses and role variables. The default is true.

# The implicit localhost makes this play run even if the cluster's groups are empty. --limit can exclude localhost too, and
# in that case only the host pattern itself can raise the error.
- name: Check the inventory
  hosts: >-
    {{ 'paxosnodes:clients:monitoring' if groups | paxos.twisted.own_hosts
       else 'localhost' if ansible_limit is not defined
       else undef('The inventory has no hosts in the paxosnodes group, so --limit matches none.') }}
  gather_facts: false
  strategy: linear
  any_errors_fatal: true
  tags: [always]
  tasks:
    - name: Check that there are hosts to run on
      ansible.builtin.fail:
        msg: |-
          {{ preflight_problem }}
          Inventory: {{ ansible_inventory_sources | join(', ') }}
          {% if ansible_config_file %}
          Edit the inventory, or pass another one with -i. `paxosctl init` creates a deployment directory for your hosts.
          {% else %}
          Ansible has not read an ansible.cfg, which names the inventory. It looks only in the current directory, and not if that is
          world-writable, as on a Windows drive under WSL. Change to your deployment's directory, or set ANSIBLE_CONFIG to its ansible.cfg.
          `paxosctl init` creates such a directory.
          {% endif %}
          {% if 'root' | paxos.twisted.project_path | paxos.twisted.is_source_tree %}
          {% set ansible_dir = 'collection' | paxos.twisted.project_path %}
          {% if not ansible_config_file %}
          To use the clone's own inventory, run: export ANSIBLE_CONFIG={{ (ansible_dir ~ '/ansible.cfg') | quote }}
          {% endif %}
          To use the virtual lab, run `make lab`, then pass -i {{ (ansible_dir ~ '/inventories/virtual') | relpath }}
          {% endif %}
      vars:
        preflight_problem: >-
          {{ hostvars | paxos.twisted.cluster_hosts(groups | paxos.twisted.own_hosts) | paxos.twisted.unconfigured_inventory_problem(groups) }}
      when: preflight_problem | length > 0
      run_once: true

    - name: Validate the inventory
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: inventory
        rolespec_validate: false # these tasks report all problems together, with clearer messages
      when: preflight_strict | default(true) | bool

    - name: Check the controller's directories
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: preflight_controller
        rolespec_validate: false

    - name: Check that the required hosts are selected
      ansible.builtin.fail:
        msg: >-
          This playbook needs a host that matches '{{ item }}', but
          {{ '--limit ' ~ ansible_limit ~ ' selects' if ansible_limit is defined else 'the inventory has' }} none.
      loop: "{{ preflight_required_hosts | default([]) }}"
      when: query('ansible.builtin.inventory_hostnames', item) | intersect(ansible_play_hosts_all) | length == 0
      run_once: true
