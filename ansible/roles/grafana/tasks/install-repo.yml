---
# The host may already use the repository for Loki or Alloy. A second entry with another key file would break apt.
- name: Find existing entries for the Grafana repository
  ansible.builtin.find:
    paths: [/etc/apt, /etc/apt/sources.list.d]
    patterns: ["*.list", "*.sources"]
    excludes: [paxos-grafana.sources]
    contains: "[^#]*{{ grafana_repo | regex_escape }}"
  register: grafana_other_sources

- name: Configure the Grafana repository
  when: grafana_other_sources.matched == 0
  block:
    - name: Install the repository's prerequisites
      paxos_apt:
        name: [ca-certificates, python3-debian]
        install_recommends: false
        update_cache: "{{ not grafana_state.installed }}"

    - name: Add the Grafana repository
      ansible.builtin.deb822_repository:
        name: paxos-grafana
        uris: "{{ grafana_repo }}"
        suites: stable
        components: main
        signed_by: "{{ grafana_repo_key }}"

- name: Install the Grafana package
  paxos_apt:
    name: grafana={{ grafana_version }}
    install_recommends: false
    update_cache: true
  notify: Restart Grafana
