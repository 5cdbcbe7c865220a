---
- name: Configure
  when: prometheus_folder.stat.exists
  block:
    - name: Make folders for rules and targets
      ansible.builtin.file:
        path: /etc/prometheus/{{ item }}
        state: directory
        owner: "{{ 'prometheus' if item == 'targets' else 'root' }}"
        group: root
        mode: "0755"
      loop: [rules, targets]

    - name: Copy the rules
      ansible.builtin.copy:
        src: "{{ item }}"
        dest: /etc/prometheus/rules/{{ item | basename }}
        owner: root
        group: root
        mode: "0644"
        validate: promtool check rules %s
      loop: "{{ query('ansible.builtin.fileglob', prometheus_files ~ '/rules/*.yml') | sort }}"
      loop_control:
        label: "{{ item | basename }}"
      notify: Reload Prometheus

    - name: Look for other rules
      ansible.builtin.find:
        paths: /etc/prometheus/rules
        patterns: paxos-*.yml
      register: prometheus_rules

    - name: Remove rules that are no more
      ansible.builtin.file:
        path: "{{ item }}"
        state: absent
      loop: >-
        {{ prometheus_rules.files | map(attribute='path') | difference(query('ansible.builtin.fileglob', prometheus_files ~ '/rules/*.yml')
           | map('basename') | map('regex_replace', '^', '/etc/prometheus/rules/')) }}
      notify: Reload Prometheus

    - name: Say where the nodes are
      ansible.builtin.template:
        src: targets-{{ item }}.yml.j2
        dest: /etc/prometheus/targets/{{ item }}.yml
        owner: root
        group: root
        mode: "0644"
      loop: [paxosnode, machine, alertmanager]

    - name: Let the targets follow the members, where paxosctl is installed
      ansible.builtin.template:
        src: paxos-targets.service.j2
        dest: /etc/systemd/system/paxos-targets.service
        owner: root
        group: root
        mode: "0644"
      when: inventory_hostname in groups['clients']
      notify: Restart paxos-targets

    - name: Write its certificate
      ansible.builtin.import_tasks: certificate.yml

    - name: Copy the configuration
      ansible.builtin.copy:
        content: |
          {{ prometheus_settings if cluster_security == 'tls' else prometheus_settings | regex_replace('.* # TLS\n', '') }}
        dest: /etc/prometheus/prometheus.yml
        owner: root
        group: root
        mode: "0644"
        validate: promtool check config --syntax-only %s
      vars:
        prometheus_settings: "{{ lookup('ansible.builtin.file', prometheus_files ~ '/prometheus.yml') }}"
      notify: Reload Prometheus

    - name: Copy the configuration of Alertmanager
      ansible.builtin.copy:
        src: "{{ prometheus_alertmanager_config }}"
        dest: /etc/prometheus/alertmanager.yml
        owner: root
        group: prometheus
        mode: "0640"
        validate: amtool check-config %s
      notify: Reload Alertmanager

    - name: Write the arguments of Prometheus
      ansible.builtin.copy:
        content: |
          # Written by ansible/deploy.yml.
          ARGS="--web.listen-address=:{{ prometheus_port }} --storage.tsdb.retention.time={{ prometheus_retention }}"
        dest: /etc/default/prometheus
        owner: root
        group: root
        mode: "0644"
      notify: Restart Prometheus

    - name: Write the arguments of Alertmanager
      ansible.builtin.copy:
        content: |
          # Written by ansible/deploy.yml. One Alertmanager: no gossip.
          ARGS="--web.listen-address=:{{ prometheus_alertmanager_port }} --cluster.listen-address="
        dest: /etc/default/prometheus-alertmanager
        owner: root
        group: root
        mode: "0644"
      notify: Restart Alertmanager
