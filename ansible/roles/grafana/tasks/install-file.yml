---
- name: Copy the Grafana package
  ansible.builtin.copy:
    src: "{{ grafana_package_file }}"
    dest: /var/cache/apt/archives/{{ grafana_package_file | basename }}
    owner: root
    group: root
    mode: "0644"

- name: Update the apt cache for Grafana's dependencies
  ansible.builtin.apt:
    update_cache: true
    cache_valid_time: 86400
    lock_timeout: "{{ cluster_apt_lock_timeout_s }}"
  when: not grafana_state.installed

# For a file, the module runs dpkg, which fails at once if the lock is held.
- name: Install the Grafana package
  ansible.builtin.apt:
    deb: /var/cache/apt/archives/{{ grafana_package_file | basename }}
    install_recommends: false
    lock_timeout: "{{ cluster_apt_lock_timeout_s }}"
  register: grafana_package
  until: "'lock' not in grafana_package.stderr | default('') or grafana_package is succeeded"
  retries: "{{ cluster_apt_lock_timeout_s // 10 }}"
  delay: 10
  notify: Restart Grafana
