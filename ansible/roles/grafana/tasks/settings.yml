---
# The password lookup creates the file on the controller, with mode 0600.
- name: Write the Grafana admin password
  ansible.builtin.copy:
    dest: "{{ grafana_environment_file }}"
    content: |
      # Written by ansible/deploy.yml.
      GF_SECURITY_ADMIN_PASSWORD={{ grafana_initial_password | to_json(ensure_ascii=false) }}
    owner: root
    group: root
    mode: "0600"
  vars:
    grafana_initial_password: >-
      {{ grafana_admin_password if grafana_admin_password_file is file
         else lookup('ansible.builtin.password', grafana_admin_password_file, length=32, chars=['ascii_letters', 'digits']) }}
  when: not ansible_check_mode or grafana_admin_password_file is file
  no_log: true
  diff: false

- name: Create the Grafana systemd override directory
  ansible.builtin.file:
    path: "{{ grafana_override_file | dirname }}"
    state: directory
    owner: root
    group: root
    mode: "0755"

- name: Write the Grafana systemd override
  ansible.builtin.template:
    src: override.conf.j2
    dest: "{{ grafana_override_file }}"
    owner: root
    group: root
    mode: "0644"
  notify: Restart Grafana
