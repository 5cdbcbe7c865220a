---
- name: Configure
  when: not ansible_check_mode or cluster_machine.facts.unit.exists
  block:
    - name: Make the folder of its certificate
      ansible.builtin.file:
        path: "{{ cluster_node_certs }}"
        state: directory
        owner: root
        group: "{{ paxosnode_user }}"
        mode: "0750"

    - name: Write its certificate
      ansible.builtin.import_tasks: certificate.yml

    - name: Write the configuration
      ansible.builtin.template:
        src: roles/cluster/templates/cluster.yml.j2
        dest: "{{ cluster_node_config }}"
        owner: root
        group: "{{ paxosnode_user }}"
        mode: "0640"
        validate: "{{ cluster_home }}/bin/paxosctl config check %s --as {{ cluster_node_config }}"

    - name: Write the unit
      ansible.builtin.template:
        src: paxosnode.service.j2
        dest: "{{ paxosnode_unit_file }}"
        owner: root
        group: root
        mode: "0644"
        validate: >-
          sh -c 'd=$(mktemp -d) && cp %s $d/{{ cluster_unit }} && systemd-analyze verify $d/{{ cluster_unit }}; r=$?; rm -r $d; exit $r'
      notify: Reload systemd

    - name: Reload systemd if its unit has changed
      ansible.builtin.meta: flush_handlers
