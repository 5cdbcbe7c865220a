---
- name: Preflight
  ansible.builtin.import_tasks: preflight.yml

- name: Refresh apt's lists
  ansible.builtin.apt:
    update_cache: true
    cache_valid_time: 86400
  changed_when: false
  when: grafana_install_method == 'repo' or grafana_install_method == 'file' and not grafana_server.stat.exists

- name: Install
  ansible.builtin.include_tasks: install-{{ grafana_install_method }}.yml
  when: grafana_install_method in ['repo', 'file']

- name: Configure
  ansible.builtin.import_tasks: configure.yml

- name: Service
  ansible.builtin.import_tasks: service.yml

- name: Verify
  ansible.builtin.import_tasks: verify.yml
  tags: [verify]
