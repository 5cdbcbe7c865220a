---
# Prometheus notices a new one by itself.
- name: Give Prometheus a certificate
  when: cluster_security == 'tls'
  block:
    - name: Make it, if it is missing
      ansible.builtin.command:
        argv:
          - "{{ ansible_playbook_python }}"
          - -c
          - |-
            import pathlib, sys
            from paxos_twisted.authority import issue
            print(*issue(pathlib.Path(sys.argv[1]), sys.argv[2], {}, ["prometheus"]))
          - "{{ cluster_certs }}"
          - "{{ cluster_name }}"
        creates: "{{ cluster_certs }}/prometheus.crt"
      environment:
        PYTHONPATH: "{{ cluster_source }}"
      check_mode: false
      run_once: true
      become: false
      delegate_to: localhost

    - name: Write it
      ansible.builtin.import_role:
        name: cluster
        tasks_from: files
      vars:
        cluster_files: >-
          {{ [{'path': '/etc/prometheus/certs', 'group': 'prometheus', 'mode': '0750'}]
             + ['ca.crt', 'prometheus.crt', 'prometheus.key'] | copies(cluster_certs, '/etc/prometheus/certs', group='prometheus', mode='0440') }}
