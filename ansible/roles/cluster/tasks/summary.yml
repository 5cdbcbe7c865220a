---
- name: Get the SSH commands for the benchmark and the tunnel
  paxos.twisted.paxos_login:
  delegate_to: "{{ item }}"
  loop: "{{ [inventory_hostname, cluster_gateway] | unique }}"
  register: cluster_logins
  run_once: true

- name: Check which ports the controller can reach
  ansible.builtin.set_fact:
    cluster_tunnel: "{{ cluster_inventory_nodes | paxos.twisted.plan_tunnel(cluster_urls, cluster_tunnel_port | int, cluster_running_ids) }}"
  vars:
    cluster_running_ids: "{{ (cluster_compared.stdout | from_json).nodes.values() | selectattr('node', 'defined') | map(attribute='node') }}"
    cluster_prometheus: "{{ hostvars[cluster_gateway].prometheus_deployed | default({'url': ''}) }}"
    # An Alertmanager that notifies nobody is no reason for a tunnel, but joins the one that Prometheus needs.
    cluster_needs_alertmanager: "{{ cluster_prometheus.has_webhook | default(false) or '//127.0.0.1:' in cluster_prometheus.url }}"
    cluster_urls: >-
      {{ {'grafana': hostvars[cluster_gateway].grafana_deployed.url | default(''),
          'prometheus': cluster_prometheus.url,
          'alertmanager': cluster_prometheus.alertmanager_url | default('') if cluster_needs_alertmanager else ''}
         if cluster_logins.results[-1].command else {} }}
  run_once: true

- name: Write the controller's client configuration
  paxos.twisted.paxos_files:
    files: >-
      {{ [{'path': cluster_controller_config, 'content': cluster_controller_content}]
         + ((cluster_trust + ['operator.crt', 'operator.key']) | paxos.twisted.link_files('../..', cluster_controller_config | dirname ~ '/certs')
            if cluster_security == 'tls' else []) }}
  vars:
    ansible_connection: paxos.twisted.paxos_controller
    cluster_controller_content: |
      {{ cluster_config_content | trim }}
      bench_metrics_port: {{ cluster_inventory_hosts[groups['monitoring'] | first].controller_port }}
      tunnel: {{ cluster_tunnel.nodes | to_json }}
  delegate_to: localhost
  run_once: true

- name: Show the deployment summary
  paxos.twisted.paxos_show:
    msg: "{{ lookup('ansible.builtin.template', 'summary.txt.j2') | trim }}"
  run_once: true
