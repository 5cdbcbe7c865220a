---
crash_test_python: "{{ cluster_install_dir }}/current/bin/python"
crash_test_agent: "{{ crash_test_python }} -m paxos_twisted_lab.machines.agent"
crash_test_ids: "{{ cluster_inventory_nodes | map(attribute='id') | map('string') }}"
crash_test_agents: "{{ cluster_inventory_nodes | map(attribute='http') | map('regex_replace', ':\\d+$', ':' ~ crash_test_port) }}"
# Prefer the monitoring host, which no scenario disrupts.
crash_test_relay_host: >-
  {{ (groups['monitoring'] | select('in', groups['clients'] | default([])) + groups['clients'] | default([])) | first | default('')
     if groups['monitoring'] | default([]) else '' }}
crash_test_relay: >-
  {{ cluster_inventory_hosts[crash_test_relay_host].address | host_port(hostvars[crash_test_relay_host].bankclient_metrics_port | default(7299))
     if crash_test_relay_host else '' }}
crash_test_random_token: "{{ lookup('ansible.builtin.password', '/dev/null', length=32, chars=['ascii_letters', 'digits']) }}"
# The schema is `AgentConfig` in lab/paxos_twisted_lab/machines/backend.py.
crash_test_machines:
  token: "{{ crash_test_token }}"
  agents: "{{ dict(crash_test_ids | zip(crash_test_agents)) }}"
  hosts: "{{ dict(crash_test_ids | zip(cluster_inventory_nodes | map(attribute='host'))) }}"
  power_cut: "{{ crash_test_power_off_command }}"
  power_on: "{{ crash_test_power_on_command }}"
  relay: "{{ crash_test_relay }}"
  relay_token: "{{ crash_test_relay_token }}"
crash_test_work_dir: "{{ crash_test_agents_dir | default(crash_test_temporary.path) }}"
crash_test_environment: "{{ {'PYTHONPATH': cluster_application_build.unpacked} if cluster_application_build else {} }}"
crash_test_runner: ["{{ ansible_playbook_python }}", -m, paxos_twisted_lab.machines]
