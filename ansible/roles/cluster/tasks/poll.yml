---
# Request a URL until cluster_poll_problem, a template that reads cluster_response, is empty. A long wait is not silent: the
# problem is printed after ten seconds, and fails the host at the timeout. cluster_poll has these keys:
#
#   goal        What is awaited, for the tasks' names.
#   url         A URL of a service on this host.
#   cert, key   The client certificate, if the service needs one.
#   timeout     In seconds.

- name: Start waiting until {{ cluster_poll.goal }}
  ansible.builtin.set_fact:
    cluster_poll_start: "{{ now().timestamp() }}"
  when: cluster_poll_limit is not defined

- name: Wait until {{ cluster_poll.goal }}
  ansible.builtin.uri:
    url: "{{ cluster_poll.url }}"
    use_proxy: false
    client_cert: "{{ cluster_poll.cert | default(omit, true) }}"
    client_key: "{{ cluster_poll.key | default(omit, true) }}"
    validate_certs: false # the host connects to itself
    return_content: true
    timeout: 3
  register: cluster_response
  failed_when: false
  until: not cluster_poll_problem or now().timestamp() - cluster_poll_start > cluster_poll_limit | default(10)
  retries: "{{ cluster_poll_limit | default(10) + 1 }}"
  delay: 1

- name: Handle a long wait
  when: cluster_poll_problem | length > 0
  block:
    - name: Give up waiting until {{ cluster_poll.goal }}
      ansible.builtin.fail:
        msg: "{{ inventory_hostname }}: {{ cluster_poll_problem }}"
      when: cluster_poll_limit is defined

    - name: Report the reason for the wait
      ansible.builtin.debug:
        msg: "{{ cluster_poll_problem }} (waiting for up to {{ cluster_poll.timeout }} s)"

    - name: Keep waiting
      ansible.builtin.include_tasks: poll.yml
      vars:
        cluster_poll_limit: "{{ cluster_poll.timeout | int }}"
