---
# Without root, a cluster's directory and units keep the host name of their first deployment. paxos_facts finds them again by
# their data, or else by this address. Every host has the loopback address, so that identifies none.

- name: Record the host's address
  paxos.twisted.paxos_files:
    files:
      - {path: "{{ cluster_layout.base_dir }}", state: directory}
      - {path: "{{ cluster_layout.base_dir }}/address", content: "{{ cluster_machine.facts.address.text }}"}
  when: not cluster_machine.facts.address.is_loopback

- name: Follow a change of the host's name
  when: cluster_machine.facts.misnamed_units | length > 0
  block:
    - name: Let the units start under the new name
      ansible.builtin.replace:
        path: "{{ item }}"
        regexp: ^ConditionHost=.*
        replace: ConditionHost={{ cluster_machine.facts.hostname }}
      loop: "{{ cluster_machine.facts.misnamed_units }}"

    # The roles start the services, but only backup.yml would start these.
    - name: Start the backup timers
      paxos.twisted.paxos_service:
        layout: "{{ cluster_layout }}"
        name: "{{ cluster_machine.facts.misnamed_units | select('search', 'timer$') | map('basename') }}"
        state: started
      when: cluster_layout.manager == 'user'
