---
- name: Gather host facts
  paxos_facts:
    unit: "{{ cluster_unit }}"
    data_dir: "{{ cluster_node_data }}"
    config: "{{ cluster_node_config }}"
    authority: "{{ cluster_node_certs }}/ca.crt"
    ports: "{{ [cluster_port | int, cluster_http_port | int] }}"
    address: "{{ ansible_host | default(inventory_hostname) if groups['all'] | length > 1 else '' }}"
    install_dir: "{{ cluster_install_dir }}"
    packages: [prometheus*]
  register: cluster_machine
  ignore_unreachable: true
  failed_when: false

- name: Run host preflight checks
  ansible.builtin.fail:
    msg: |-
      Host preflight checks failed. No changes were made.
      {% for problem in cluster_problems %}
      - {{ problem }}
      {% endfor %}
  vars:
    cluster_results: "{{ dict(ansible_play_hosts_all | zip(ansible_play_hosts_all | map('extract', hostvars, 'cluster_machine'))) }}"
    cluster_problems: "{{ cluster_results | machine_problems(groups['paxosnodes']) }}"
  when: cluster_problems | length > 0
  run_once: true
  become: false
  delegate_to: localhost

- name: Record the host's target platform
  ansible.builtin.set_fact:
    cluster_target: "{{ cluster_machine.facts.python[:2] | join('.') }}-{{ cluster_machine.facts.machine }}"
