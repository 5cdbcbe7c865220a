---
- name: Make the folder of the configuration
  ansible.builtin.file:
    path: "{{ cluster_client_config | dirname }}"
    state: directory
    owner: root
    group: root
    mode: "0755"

- name: Configure
  when: not ansible_check_mode or cluster_complete.stat.exists
  block:
    - name: Make the folder of its certificate
      ansible.builtin.file:
        path: "{{ cluster_client_certs }}"
        state: directory
        owner: root
        group: root
        mode: "0755"

    - name: Write its certificate
      ansible.builtin.import_tasks: certificate.yml

    - name: Write the configuration
      ansible.builtin.template:
        src: roles/cluster/templates/cluster.yml.j2
        dest: "{{ cluster_client_config }}"
        owner: root
        group: root
        mode: "0644"
        validate: "{{ cluster_home }}/bin/paxosctl config check %s --as {{ cluster_client_config }}"

    - name: Let shells know which cluster is meant
      ansible.builtin.copy:
        content: |
          export PAXOS_CONFIG={{ cluster_client_config }}
        dest: /etc/profile.d/paxos-twisted.sh
        owner: root
        group: root
        mode: "0644"
