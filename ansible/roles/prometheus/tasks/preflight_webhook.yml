---
- name: Check the webhook's URL
  ansible.builtin.fail:
    msg: "prometheus_alert_webhook {{ prometheus_webhook | paxos.twisted.webhook_problem }}. No changes were made."
  when: prometheus_webhook | length > 0 and prometheus_webhook | paxos.twisted.webhook_problem | length > 0

- name: Refuse a webhook that would get no alerts
  ansible.builtin.fail:
    msg: >-
      prometheus_alert_webhook has no effect with prometheus_install_method=existing, because your server decides where its
      alerts go. No changes were made. Remove the variable and add the webhook to your own Alertmanager, or set
      prometheus_install_method=standalone.
  when: prometheus_webhook | length > 0 and prometheus_install_method == 'existing'
