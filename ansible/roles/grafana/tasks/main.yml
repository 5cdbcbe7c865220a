---
- name: Preflight
  ansible.builtin.import_tasks: preflight.yml
  tags: [preflight]

- name: Refresh apt's lists
  ansible.builtin.apt:
    update_cache: true
    cache_valid_time: 86400
  changed_when: false
  when: grafana_install_method in ['repo', 'file']
  tags: [install]

- name: Install
  ansible.builtin.include_tasks:
    file: install-{{ grafana_install_method }}.yml
    apply:
      tags: [install]
  when: grafana_install_method in ['repo', 'file']
  tags: [install]

- name: Configure
  ansible.builtin.import_tasks: configure.yml
  tags: [configure]

- name: Service
  ansible.builtin.import_tasks: service.yml
  tags: [service]

- name: Verify
  ansible.builtin.import_tasks: verify.yml
  tags: [verify]
