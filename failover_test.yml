---
# Lets `ansible-playbook failover_test.yml` run in the repository root. See ansible/failover_test.yml for the options.
- name: Run the failover test
  ansible.builtin.import_playbook: ansible/failover_test.yml
