---
- name: Install daemonctl
  paxos_files:
    files:
      - {path: "{{ cluster_layout.base_dir }}", state: directory}
      - path: "{{ cluster_layout.base_dir }}/daemonctl"
        content: "{{ lookup('ansible.builtin.file', 'daemonctl', rstrip=false) }}"
        mode: "0700"
