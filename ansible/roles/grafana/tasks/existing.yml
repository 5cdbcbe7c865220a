---
# Earlier releases wrote the override on existing servers too. Theirs can be recognized by its lack of a password.
- name: Check for a systemd override from an earlier release
  ansible.builtin.slurp:
    src: "{{ grafana_override_file }}"
  register: grafana_override
  when: grafana_state.managed

- name: Restore the existing server's own settings
  when: grafana_state.managed and grafana_environment_file not in grafana_override.content | b64decode
  block:
    - name: Remove the obsolete systemd override
      ansible.builtin.file:
        path: "{{ grafana_override_file }}"
        state: absent

    - name: Reload systemd
      ansible.builtin.systemd_service:
        daemon_reload: true

- name: Explain how to apply the provisioning files
  ansible.builtin.debug:
    msg: Your Grafana was not restarted. Restart it to apply changes in {{ grafana_config_dir }}/provisioning.
