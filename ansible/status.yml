---
# Show the leader, each node's readiness and progress, and the firing alerts. This playbook makes no changes.

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_required_hosts: [clients]
    preflight_strict: false

- name: Gather service status
  hosts: paxosnodes:clients:monitoring
  gather_facts: false
  strategy: linear
  become: true
  tasks:
    - name: Read the service state
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: facts

- name: Report cluster status
  hosts: clients
  gather_facts: false
  strategy: linear
  become: true
  tasks:
    - name: Query the status of all nodes
      ansible.builtin.command:
        argv: ["{{ status_layout.install_dir }}/current/bin/paxosctl", --config, "{{ status_layout.client_dir }}/cluster.yml", status]
      register: status_nodes
      changed_when: false
      failed_when: status_nodes.rc not in [0, 4]
      check_mode: false
      run_once: true
      delegate_to: "{{ (status_reachable + groups['clients']) | first }}"
      when: status_reachable | length > 0
      vars:
        status_layout: "{{ hostvars[status_reachable | first].cluster_layout }}"
        status_reachable: >-
          {{ groups['clients'] | map('extract', hostvars) | selectattr('cluster_machine.facts', 'defined') | map(attribute='inventory_hostname') }}
      environment:
        COLUMNS: "120"

    - name: Query Prometheus for firing alerts
      ansible.builtin.uri:
        url: http://127.0.0.1:{{ cluster_inventory_hosts[groups['monitoring'] | first].prometheus_port }}/api/v1/alerts
        use_proxy: false
        return_content: true
      register: status_alerts
      failed_when: false
      check_mode: false
      when: hostvars[groups['monitoring'] | first].cluster_machine.facts is defined
      run_once: true
      delegate_to: "{{ groups['monitoring'] | first }}"

    - name: Print the status
      paxos.twisted.paxos_show:
        msg: |-
          {{ status_nodes.stdout | default('No client host is reachable.') }}
          {% for host in groups['paxosnodes'] %}
          {% set machine = hostvars[host].cluster_machine | default({}) %}
          {% if machine.facts is defined %}
          {% set unit = machine.facts.unit %}
          {% set detail = unit.status or unit.result or machine.facts.layout.manager %}
          {{ host }}: service {{ unit.active }} ({{ detail }}), {{ machine.facts.data.free_mb }} MB free at {{ machine.facts.data.mount }}
          {% else %}
          {{ host }}: not reachable: {{ machine.msg | default('') | paxos.twisted.unreachable_reason }}
          {% endif %}
          {% endfor %}
          alerts: {{ (status_alerts.json.data.alerts | selectattr('state', 'equalto', 'firing') | map(attribute='labels.alertname') | unique
                      | join(', ') | default('none', true)) if status_alerts.json is defined else 'Prometheus is not responding' }}
      run_once: true
