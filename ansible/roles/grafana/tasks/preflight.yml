---
- name: Look for Grafana
  ansible.builtin.stat:
    path: /usr/sbin/grafana-server
  register: grafana_server
  tags: [verify]

- name: Check how Grafana is to be installed
  ansible.builtin.assert:
    that:
      - grafana_install_method != 'file' or grafana_package_file is file
      - grafana_install_method != 'existing' or grafana_server.stat.exists
    quiet: true
    fail_msg: >-
      {{ 'grafana_package_file is ' ~ (grafana_package_file | default('empty', true)) ~ ', and there is no such file on the controller; download
      the .deb from grafana.com and name it' if grafana_install_method == 'file'
      else 'grafana_install_method is existing, but there is no Grafana on ' ~ inventory_hostname ~ '; choose repo, file or none' }}
