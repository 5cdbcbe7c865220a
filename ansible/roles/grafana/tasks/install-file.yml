---
- name: Copy the Grafana package
  ansible.builtin.copy:
    src: "{{ grafana_package_file | realpath }}"
    dest: /var/cache/apt/archives/{{ grafana_package_file | basename }}
    owner: root
    group: root
    mode: "0644"

- name: Update the apt cache for Grafana's dependencies
  paxos.twisted.paxos_apt:
    update_cache: true
    cache_valid_time: 86400
  when: not grafana_state.installed

# A newer Grafana has migrated its database, which an older one may not be able to read.
- name: Compare the installed Grafana with the package file
  ansible.builtin.command:
    argv:
      - sh
      - -c
      - version=$(dpkg-deb --field "$1" Version) || exit 2; set -- "$version"; {{ grafana_version_test }}
      - sh
      - /var/cache/apt/archives/{{ grafana_package_file | basename }}
  register: grafana_comparison
  changed_when: false
  failed_when: grafana_comparison.rc not in [0, 1]
  when: grafana_state.installed

- name: Install the Grafana package
  paxos.twisted.paxos_apt:
    deb: /var/cache/apt/archives/{{ grafana_package_file | basename }}
    install_recommends: false
  when: not grafana_state.installed or grafana_comparison.rc != 0
  notify: Restart Grafana
