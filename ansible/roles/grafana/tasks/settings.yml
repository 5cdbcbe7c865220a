---
- name: Generate the Grafana admin password
  paxos.twisted.paxos_secrets:
    directory: "{{ cluster_secrets_dir }}"
    password_file: "{{ grafana_password_path }}"
  when: grafana_password_path is not file

# Another user may have created the file since the preflight checks.
- name: Check the owner of the password file
  ansible.builtin.fail:
    msg: "On the controller, {{ grafana_path_problems | first }}; choose another grafana_admin_password_file."
  vars:
    grafana_path_problems: "{{ [grafana_password_path] | paxos.twisted.planted_path_problems(cluster_base_dir) }}"
  when: grafana_path_problems | length > 0

- name: Write the Grafana admin password
  paxos.twisted.paxos_files:
    files:
      - path: "{{ grafana_environment_file }}"
        secret: |
          # Written by ansible/deploy.yml.
          GF_SECURITY_ADMIN_PASSWORD={{ grafana_admin_password | to_json(ensure_ascii=false) }}
        mode: "0600"
  when: not ansible_check_mode or grafana_password_path is file

- name: Write the Grafana unit or systemd override
  paxos.twisted.paxos_files:
    files: "{{ grafana_standalone_files if grafana_is_standalone else grafana_package_files }}"
  vars:
    grafana_package_files:
      - {path: "{{ grafana_override_file }}", content: "{{ lookup('ansible.builtin.template', 'override.conf.j2') }}"}
    grafana_standalone_files:
      - {path: "{{ grafana_config_dir }}/data", state: directory, owner: "{{ cluster_layout.monitoring_account }}", mode: "0700"}
      - "{{ cluster_machine.facts | paxos.twisted.owner_check_file }}"
      - "{{ grafana_service | paxos.twisted.unit_file(cluster_machine.facts) }}"
    grafana_service:
      name: paxos-grafana
      description: Grafana for Paxos-Twisted cluster {{ cluster_name }}
      argv: ["{{ grafana_executable }}", server, --homepath, "{{ grafana_home }}"]
      environment: "{{ grafana_environment | combine(grafana_standalone_environment) }}"
      settings: {EnvironmentFile: "{{ grafana_environment_file }}"}
      system_settings: {User: "{{ cluster_layout.monitoring_account }}"}
      is_permanent: true
  notify: Restart Grafana
