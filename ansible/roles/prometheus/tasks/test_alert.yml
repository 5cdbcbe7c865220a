---
# test_alert.yml enters the role here.
- name: Require a webhook
  ansible.builtin.fail:
    msg: >-
      prometheus_alert_webhook is not set, so there is no webhook to test. Set it to a URL in the inventory, and run:
      ansible-playbook deploy.yml --tags monitoring
  when: not prometheus_webhook

- name: Check the webhook's settings
  ansible.builtin.import_tasks: preflight_webhook.yml

- name: Find out how the controller reaches the host
  paxos.twisted.paxos_login:
  register: prometheus_login
  check_mode: false

- name: Send the alert
  ansible.builtin.import_tasks: verify_alerts.yml
  vars:
    prometheus_test_labels: {cluster: "{{ cluster_name | string }}"}

- name: Report the result
  ansible.builtin.debug:
    msg: "{{ 'Check mode sends no alert.' if ansible_check_mode else 'The webhook accepted the test alert, PaxosTestAlert.' }}"
