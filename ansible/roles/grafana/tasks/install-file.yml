---
- name: Copy the Grafana package
  ansible.builtin.copy:
    src: "{{ grafana_package_file }}"
    dest: /var/cache/apt/archives/{{ grafana_package_file | basename }}
    owner: root
    group: root
    mode: "0644"

- name: Update the apt cache for Grafana's dependencies
  paxos_apt:
    update_cache: true
    cache_valid_time: 86400
  when: not grafana_state.installed

- name: Install the Grafana package
  paxos_apt:
    deb: /var/cache/apt/archives/{{ grafana_package_file | basename }}
    install_recommends: false
  notify: Restart Grafana
