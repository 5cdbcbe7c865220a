---
- name: Show the deployment summary
  ansible.builtin.debug:
    msg: "{{ lookup('ansible.builtin.template', 'summary.txt.j2') | trim }}"
  run_once: true
