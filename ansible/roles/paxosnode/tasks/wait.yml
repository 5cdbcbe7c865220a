---
- name: Wait for the node
  block:
    - name: Wait until the node is ready and has caught up
      ansible.builtin.include_role:
        name: paxos.twisted.cluster
        tasks_from: poll
      vars:
        cluster_poll:
          goal: the node is ready and has caught up
          url: "{{ paxosnode_api_url }}/status"
          cert: "{{ paxosnode_cert }}"
          key: "{{ paxosnode_key }}"
          timeout: "{{ paxosnode_ready_timeout }}"
        cluster_poll_problem: >-
          {{ cluster_response.msg if cluster_response.status | default(0) != 200
             else cluster_response.json.not_ready | default('the node is recovering its log') if not cluster_response.json.ready
             else '' if cluster_response.json.caught_up else 'the node is catching up' }}
  rescue:
    - name: Read the end of the node's log
      paxos.twisted.paxos_service:
        layout: "{{ cluster_layout }}"
        name: "{{ cluster_unit }}"
        log_lines: 15
      register: paxosnode_log
      failed_when: false

    - name: Report that the node is not ready
      ansible.builtin.fail:
        msg: |-
          A node is not ready after {{ paxosnode_ready_timeout }} s. {{ ansible_failed_result.msg }}
          Its log ends with:
          {{ paxosnode_log.log | default('') | indent(2, first=true) }}
      when: ansible_failed_result is defined # with any_errors_fatal, healthy hosts also enter the rescue section
