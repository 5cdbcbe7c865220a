---
# Send a test alert to prometheus_alert_webhook. This playbook succeeds only if the webhook accepts it, and changes nothing.
#
#   ansible-playbook paxos.twisted.test_alert

- name: Check the hosts
  ansible.builtin.import_playbook: check_hosts.yml
  vars:
    preflight_required_hosts: [monitoring]
    preflight_changed_hosts: monitoring

- name: Send a test alert
  hosts: monitoring
  gather_facts: false
  strategy: linear
  become: true
  tasks:
    - name: Send a test alert
      ansible.builtin.include_role:
        name: paxos.twisted.prometheus
        tasks_from: test_alert
