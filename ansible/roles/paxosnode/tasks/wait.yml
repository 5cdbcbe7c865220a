---
- name: Wait for the node
  block:
    - name: Wait until the node is ready and has caught up
      ansible.builtin.uri:
        url: "{{ paxosnode_api_url }}/status"
        use_proxy: false
        client_cert: "{{ paxosnode_cert or omit }}"
        client_key: "{{ paxosnode_key or omit }}"
        validate_certs: false # the host connects to its own node
        return_content: true
        timeout: 3
      register: paxosnode_status
      until:
        - paxosnode_status.status == 200
        - paxosnode_status.json.ready | default(false)
        - paxosnode_status.json.caught_up | default(false)
      retries: "{{ paxosnode_ready_timeout }}"
      delay: 1
  rescue:
    - name: Query the reason that the node is not ready
      ansible.builtin.uri:
        url: "{{ paxosnode_http }}/readyz"
        use_proxy: false
        return_content: true
        timeout: 3
        status_code: [200, 503]
      register: paxosnode_readyz
      failed_when: false

    - name: Read the end of the node's log
      paxos_service:
        layout: "{{ cluster_layout }}"
        name: "{{ cluster_unit }}"
        log_lines: 15
      register: paxosnode_log
      failed_when: false

    - name: Report that the node is not ready
      ansible.builtin.fail:
        msg: |-
          {{ inventory_hostname }} is not ready after {{ paxosnode_ready_timeout }} s: {{ paxosnode_readyz.content | default(paxosnode_readyz.msg) | trim }}
          Its log ends with:
          {{ paxosnode_log.log | default('') | indent(2, first=true) }}
      when: paxosnode_status is failed # with any_errors_fatal, healthy hosts also enter the rescue section
