---
# These tasks never restart a node, so they can run on all nodes in parallel. See also start.yml and restart.yml.
- name: Create the service account
  ansible.builtin.user:
    name: "{{ paxosnode_user }}"
    system: true
    shell: /usr/sbin/nologin
    home: /var/lib/paxosnode
    create_home: false

- name: Run node preflight checks
  ansible.builtin.import_tasks: preflight.yml
  tags: [clients] # must run before the release's command-line tools are activated

- name: Configure the node
  when: not ansible_check_mode or cluster_machine.facts.unit.exists
  block:
    - name: Create the node's directories
      ansible.builtin.file:
        path: "{{ item.path }}"
        state: directory
        owner: "{{ item.owner }}"
        group: "{{ paxosnode_user }}"
        mode: "0750"
      loop:
        - {path: "{{ cluster_node_config | dirname }}", owner: root}
        - {path: "{{ cluster_node_certs }}", owner: root}
        - {path: "{{ cluster_node_data | dirname }}", owner: "{{ paxosnode_user }}"}

    - name: Install the node's certificate
      ansible.builtin.import_tasks: certificate.yml

    - name: Write the node's configuration
      ansible.builtin.copy:
        content: "{{ cluster_config_content }}"
        dest: "{{ cluster_node_config }}"
        owner: root
        group: "{{ paxosnode_user }}"
        mode: "0640"
        validate: "{{ cluster_home }}/bin/paxosctl config check %s --as {{ cluster_node_config }}"
      notify: Sync the node's configuration to disk

    - name: Write the node's systemd unit
      ansible.builtin.template:
        src: paxosnode.service.j2
        dest: "{{ paxosnode_unit_file }}"
        owner: root
        group: root
        mode: "0644"
        validate: >-
          sh -c 'd=$(mktemp -d) && cp %s $d/{{ cluster_unit }} && systemd-analyze verify $d/{{ cluster_unit }}; r=$?; rm -r $d; exit $r'
      notify:
        - Reload systemd
        - Sync the node's configuration to disk

- name: Reload systemd if the unit changed
  ansible.builtin.meta: flush_handlers
