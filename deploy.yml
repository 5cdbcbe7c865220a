---
# Lets `ansible-playbook deploy.yml` run in the repository root. See ansible/deploy.yml for the options.
- name: Deploy the cluster
  ansible.builtin.import_playbook: ansible/deploy.yml
