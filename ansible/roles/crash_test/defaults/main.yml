---
crash_test_scenarios: all
crash_test_folder: "{{ cluster_repository }}/reports/{{ now(utc=true, fmt='%Y%m%dT%H%M%SZ') }}-{{ cluster_name }}"
crash_test_port: 7399
crash_test_power_cut: []
crash_test_power_on: []
crash_test_strict_times: false
