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
      paxos.twisted.paxos_apt:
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

# A priority below 1000 never causes a downgrade.
- name: Keep upgrades within the chosen version of Grafana
  paxos.twisted.paxos_files:
    files:
      - path: "{{ grafana_pin_file }}"
        content: |
          # Written by ansible/deploy.yml.
          Package: grafana
          Pin: version {{ grafana_version }}
          Pin-Priority: 990

# A newer Grafana has migrated its database, which an older one may not be able to read.
- name: Compare the installed Grafana with the chosen version
  ansible.builtin.command:
    argv: [sh, -c, "{{ grafana_version_test }}", sh, "{{ grafana_version | string | regex_replace('[.]?[*?[].*', '') }}"]
  register: grafana_comparison
  changed_when: false
  failed_when: grafana_comparison.rc not in [0, 1]
  when: grafana_state.installed

- name: Install the Grafana package
  paxos.twisted.paxos_apt:
    name: grafana={{ grafana_version }}
    install_recommends: false
    update_cache: true
  when: not grafana_state.installed or grafana_comparison.rc != 0
  notify: Restart Grafana
