---
- name: Configure
  when: not ansible_check_mode or 'prometheus-alertmanager' in cluster_machine.facts.packages
  block:
    - name: Write its certificate
      ansible.builtin.import_tasks: certificate.yml

    - name: Write the rules, the targets and the settings
      ansible.builtin.import_role:
        name: cluster
        tasks_from: files
      vars:
        cluster_files: >-
          {{ prometheus_folders + prometheus_rules + prometheus_settings
             + ([prometheus_follower] if inventory_hostname in groups['clients'] else []) }}

    - name: Look for other rules
      ansible.builtin.find:
        paths: /etc/prometheus/rules
        patterns: paxos-*.yml
        excludes: "{{ prometheus_rule_files }}"
      register: prometheus_other_rules

    - name: Remove rules that are no more
      ansible.builtin.file:
        path: "{{ item }}"
        state: absent
      loop: "{{ prometheus_other_rules.files | map(attribute='path') }}"
      notify: Reload Prometheus
