---
# Stop the benchmark that start_load.yml started. Fail if any request failed or the replicas have diverged.

- name: Evaluate the test load
  when: cluster_test_load_enabled | bool and not ansible_check_mode and not cluster_load_is_skipped | default(false)
  run_once: true
  block:
    - name: Stop the test load's service
      paxos.twisted.paxos_service:
        layout: "{{ cluster_layout }}"
        name: "{{ cluster_layout.units['paxos-load'] }}"
        state: stopped
      changed_when: false

    - name: Read the test load's results
      ansible.builtin.slurp:
        src: "{{ cluster_layout.run_dir }}/load.json"
      register: cluster_load_result

    - name: Check that the test load wrote its results
      ansible.builtin.fail:
        msg: >-
          The test load ended without results. To find out why, run this on {{ inventory_hostname }}:
          {{ cluster_layout.journal | join(' ') }} --unit={{ cluster_layout.units['paxos-load'] }}
      when: cluster_load_result.content == ''

    # The load runs the newest version of an application, and the cluster rejects its new calls as unsupported until the
    # upgrade is finalized. Those rejections say nothing about availability. Every other request must have a result.
    - name: Check that no request failed
      ansible.builtin.assert:
        that:
          - cluster_bench.totals.answered > 0
          - cluster_lost_requests | int == 0
        success_msg: >-
          {{ cluster_bench.totals.answered }} commands answered, none failed; the longest client wait was
          {{ cluster_bench.totals.longest_gap.ms | round(0) | int }} ms
        fail_msg: >-
          The test load failed: {{ cluster_bench.totals.answered }} commands answered,
          {{ cluster_lost_requests }} failed or have an unknown outcome. The full report is in
          {{ cluster_layout.run_dir }}/load.json on {{ inventory_hostname }}.
      vars:
        cluster_bench: "{{ cluster_load_result.content | b64decode | from_json }}"
        cluster_lost_requests: >-
          {{ cluster_bench.totals.failed + cluster_bench.totals.unknown - cluster_bench.totals.unsupported }}

- name: Report that there was no test load
  ansible.builtin.debug:
    msg: >-
      Availability was not checked, because the benchmark of the release on {{ inventory_hostname }} changes real data. To run
      it anyway, pass -e confirm_load={{ cluster_name }}.
  when: cluster_load_is_skipped | default(false)
  run_once: true

- name: Verify that the replicas are consistent
  ansible.builtin.import_tasks: verify.yml
  when: not ansible_check_mode
