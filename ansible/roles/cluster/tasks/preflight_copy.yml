---
# A clone's playbooks and roles use the plugins, and deploy the code, of whichever collection Ansible finds first.
- name: Check that the playbook and the collection belong together
  ansible.builtin.fail:
    msg: >-
      This run uses files of the clone {{ cluster_other_clone }}, but would deploy {{ cluster_project_dir }}, where Ansible has found the
      collection paxos.twisted. No changes were made. To deploy the clone, set collections_path in your ansible.cfg, or run:
      export ANSIBLE_COLLECTIONS_PATH={{ (cluster_other_clone ~ '/ansible/collections') | quote }}
  vars:
    cluster_other_clone: "{{ [playbook_dir, role_path] | map('paxos.twisted.find_other_clone') | select | first | default('') }}"
  when: cluster_other_clone | length > 0
  run_once: true
