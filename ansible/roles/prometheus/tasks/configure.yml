---
- name: Create the rule and target directories
  ansible.builtin.file:
    path: "{{ prometheus_directory }}/{{ item }}"
    state: directory
    owner: "{{ prometheus_user if item == 'targets' else 'root' }}"
    group: root
    mode: "0755"
  loop: [rules, targets]

- name: Install the client certificate
  ansible.builtin.import_tasks: certificate.yml

- name: Write the recording and alerting rules
  ansible.builtin.template:
    src: rules.yml.j2
    dest: "{{ prometheus_directory }}/rules/{{ item }}"
    owner: root
    group: root
    mode: "0644"
    validate: "{{ 'promtool check rules %s' if prometheus_is_managed else omit }}"
  loop: "{{ prometheus_rule_files }}"
  notify: Reload Prometheus

- name: Find obsolete rule files
  ansible.builtin.find:
    paths: "{{ prometheus_directory }}/rules"
    patterns: paxos-*.yml
    excludes: "{{ prometheus_rule_files }}"
  register: prometheus_obsolete_rules

- name: Remove obsolete rule files
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop: "{{ prometheus_obsolete_rules.files | default([]) | map(attribute='path') }}"
  notify: Reload Prometheus

- name: Write the scrape targets
  ansible.builtin.template:
    src: targets-{{ item }}.yml.j2
    dest: "{{ prometheus_directory }}/targets/{{ item }}.yml"
    owner: root
    group: root
    mode: "0644"
  loop: "{{ prometheus_target_names }}"

# The service follows membership changes. It needs paxosctl, which client hosts have.
- name: Write the paxos-targets systemd unit
  ansible.builtin.template:
    src: paxos-targets.service.j2
    dest: /etc/systemd/system/paxos-targets.service
    owner: root
    group: root
    mode: "0644"
  when: inventory_hostname in groups['clients']
  notify: Restart paxos-targets

# Scrape jobs and receivers can contain credentials, so these files are private and excluded from --diff.
- name: Write the server configuration
  when: prometheus_is_managed
  diff: false
  block:
    - name: Write prometheus.yml
      ansible.builtin.template:
        src: prometheus.yml.j2
        dest: /etc/prometheus/prometheus.yml
        owner: root
        group: "{{ prometheus_group }}"
        mode: "0640"
        backup: true
        validate: promtool check config --syntax-only %s
      notify: Reload Prometheus

    - name: Write alertmanager.yml
      ansible.builtin.template:
        src: alertmanager.yml.j2
        dest: /etc/prometheus/alertmanager.yml
        owner: root
        group: "{{ prometheus_group }}"
        mode: "0640"
        backup: true
        validate: amtool check-config %s
      notify: Reload Alertmanager

- name: Prepare the configuration for an existing server
  when: not prometheus_is_managed
  block:
    - name: Write the configuration snippet
      ansible.builtin.template:
        src: snippet.yml.j2
        dest: "{{ prometheus_directory }}/snippet.yml"
        owner: root
        group: root
        mode: "0644"

    - name: Explain how to load the rules and targets
      ansible.builtin.debug:
        msg: >-
          Your Prometheus was not reconfigured or reloaded. Merge {{ prometheus_directory }}/snippet.yml into its
          configuration once, and reload it whenever the rules change.
