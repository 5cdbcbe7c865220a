---
crash_test_python: "{{ cluster_bin }}/python"
crash_test_ids: "{{ cluster_inventory_nodes | map(attribute='id') | map('string') }}"
crash_test_agents: "{{ cluster_inventory_nodes | map(attribute='host') | map('extract', hostvars, ['crash_test_services', 'agent']) }}"
crash_test_relay_host: >-
  {{ cluster_gateways | select('in', groups['clients'] | default([])) | first | default('') if groups['monitoring'] | default([]) else '' }}
crash_test_gateway: "{{ hostvars[cluster_gateway].crash_test_login }}"
# The schema is `AgentConfig` in lab/paxos_twisted_lab/machines/backend.py.
crash_test_machines:
  agents: "{{ dict(crash_test_ids | zip(crash_test_agents)) }}"
  hosts: "{{ dict(crash_test_ids | zip(cluster_inventory_nodes | map(attribute='host'))) }}"
  power_cut: "{{ crash_test_power_off_command }}"
  power_on: "{{ crash_test_power_on_command }}"
  relay: "{{ hostvars[crash_test_relay_host].crash_test_services.relay if crash_test_relay_host else none }}"
  gateway: "{{ crash_test_gateway.argv if crash_test_gateway.command and not crash_test_tunnel.reaches_all_nodes else [] }}"
  grafana_url: "{{ cluster_grafana_url | default(crash_test_tunnel.urls.grafana if crash_test_gateway.command else crash_test_grafana_url) }}"
crash_test_monitor: "{{ cluster_inventory_hosts[groups['monitoring'] | first] }}"
crash_test_grafana_hosts: >-
  {{ hostvars[groups['monitoring'] | first].cluster_machine.facts.listeners | default([])
     | selectattr('port', 'equalto', crash_test_monitor.grafana_port | int) | map(attribute='host') }}
crash_test_grafana_url: >-
  {{ 'http://' ~ ('127.0.0.1' if '127.0.0.1' in crash_test_grafana_hosts else crash_test_monitor.address)
     | paxos.twisted.host_port(crash_test_monitor.grafana_port)
     if crash_test_grafana_hosts else '' }}
# The schema is `HostConfig` in lab/paxos_twisted_lab/machines/agent.py.
crash_test_host_config:
  channel: "{{ crash_test_services.agent.channel }}"
  login_uid: "{{ crash_test_login.uid }}"
  cluster: "{{ cluster_name | string }}"
  node_id: "{{ paxosnode_id | int }}"
  control: "{{ cluster_layout.control }}"
  unit: "{{ cluster_unit }}"
  runtime_unit_dir: "{{ cluster_layout.runtime_unit_dir }}"
  config: "{{ cluster_client_config if cluster_machine.facts.client_config else cluster_node_config }}"
  state_dir: "{{ cluster_layout.state_dir }}"
crash_test_work_dir: "{{ crash_test_agents_dir | default(crash_test_temporary.path) }}"
crash_test_environment: "{{ {'PYTHONPATH': cluster_application_build.unpacked} if cluster_application_build else {} }}"
crash_test_runner: ["{{ ansible_playbook_python }}", -m, paxos_twisted_lab.machines]
