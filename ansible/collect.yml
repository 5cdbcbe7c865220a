---
# Collect everything that a bug report needs into one archive on the controller, or print the end of the nodes' log. This
# playbook changes nothing on the hosts, and works while hosts or nodes are down. See "What is safe to share" in
# docs/security.md.
#
#   ansible-playbook paxos.twisted.collect
#   ansible-playbook paxos.twisted.collect -e collect_tail=50 --limit node2
#
#   collect_since       The start of the logs, such as -30min or 2027-01-09T14:30. The default is -2h for an archive.
#   collect_tail        Print this many lines of the nodes' log instead of writing an archive.
#   collect_log_mb      The size of each log on a host, above which its oldest entries are left out. The default is 20.
#   collect_recording   Whether to include the flight recording, which contains application data. The default is true.
#   collect_to          The archive's path, without .tar.gz.

- name: Check the inventory
  ansible.builtin.import_playbook: check_inventory.yml
  vars:
    preflight_strict: false

- name: Collect diagnostics
  hosts: paxosnodes:clients:monitoring
  gather_facts: false
  strategy: linear
  become: true
  environment:
    TMPDIR: /dev/shm # Ansible unpacks each module into a temporary directory, and the disks may be full.
  vars:
    collect_lines: "{{ collect_tail | default(0) | int }}"
  tasks:
    - name: Read the options
      ansible.builtin.set_fact:
        collect_started_s: "{{ now().timestamp() }}"
        collect_age_s: >-
          {{ 0 if collect_lines and collect_since is not defined else collect_since | default('-2h') | paxos.twisted.age_seconds('collect_since') }}
      run_once: true

    - name: Gather host facts
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: facts
        public: true

    - name: Name the archive
      ansible.builtin.set_fact:
        collect_archive: "{{ collect_to | default(cluster_deployment.reports ~ '/collect-' ~ now(utc=true, fmt='%Y%m%dT%H%M%SZ')) }}.tar.gz"
      run_once: true

    - name: Read the host's logs and state
      paxos.twisted.paxos_diagnostics:
        layout: "{{ cluster_layout }}"
        parts: "{{ (['node_log'] if 'paxosnodes' in group_names else []) + ([] if collect_lines else ['other_logs', 'host']) }}"
        age_s: "{{ collect_age_s }}"
        log_bytes: "{{ (collect_log_mb | default(20) | float * 1000000) | int }}"
        prometheus_port: "{{ cluster_inventory_hosts[inventory_hostname].prometheus_port | string if 'monitoring' in group_names else '' }}"
      when: cluster_machine.facts is defined
      register: collect_host
      no_log: true # The result is not redacted yet.
      timeout: 600
      ignore_unreachable: true
      ignore_errors: true

    # In a partition, some hosts reach more nodes than others.
    - name: Query the nodes from the host that reaches the most
      paxos.twisted.paxos_diagnostics:
        layout: "{{ cluster_layout }}"
        parts: "{{ ['cluster'] + (['recording'] if collect_recording | default(true) | bool else []) }}"
        node_ids: >-
          {{ groups['paxosnodes'] | map('extract', hostvars) | selectattr('paxosnode_id', 'defined') | map(attribute='paxosnode_id') | map('string') }}
      vars:
        collect_gateway: >-
          {{ ansible_play_hosts | map('extract', hostvars) | selectattr('collect_host.responding_nodes', 'defined')
             | selectattr('collect_host.responding_nodes', '>=', 0) | sort(attribute='collect_host.responding_nodes', reverse=true)
             | map(attribute='inventory_hostname') | first | default('') }}
      when: inventory_hostname == collect_gateway
      register: collect_cluster
      no_log: true
      timeout: 600
      ignore_unreachable: true
      ignore_errors: true

    - name: Merge the logs and remove credentials
      paxos.twisted.paxos_bug_report:
        hosts: >-
          {% set hosts = {} %}
          {%- for host in ansible_play_hosts_all %}
          {%- set machine = hostvars[host].cluster_machine | default({}) %}
          {%- set result = hostvars[host].collect_host | default({}) %}
          {%- set _ = hosts.update({host: {'result': result, 'version': machine.facts.programs.source.version} if result.logs is defined
                                          else {'error': result.msg | default(machine.msg) | default('') | paxos.twisted.unreachable_reason}}) %}
          {%- endfor %}{{ hosts }}
        cluster: >-
          {{ ansible_play_hosts_all | map('extract', hostvars) | selectattr('collect_cluster.files', 'defined')
             | map(attribute='collect_cluster') | first | default({}) }}
        started_s: "{{ collect_started_s }}"
        archive: "{{ collect_archive }}"
        tail: "{{ collect_lines }}"
      register: collect_report
      delegate_to: localhost
      vars:
        ansible_connection: paxos.twisted.paxos_controller
      run_once: true

    - name: Print the result
      paxos.twisted.paxos_show:
        msg: |-
          {% if collect_lines %}
          {{ collect_report.log }}
          {% elif ansible_check_mode %}
          No archive is written in check mode.
          {% else %}
          Archive: {{ collect_report.path }}
          Review it before you share it. Its README.txt says which files can contain application data.
          {% endif %}
          {% if collect_report.problems %}
          Missing or incomplete:
          {% for problem in collect_report.problems %}
          - {{ problem }}
          {% endfor %}
          {% endif %}
      run_once: true
