---
crash_test_scenarios: all
crash_test_report_dir: "{{ cluster_deployment.reports }}/{{ now(utc=true, fmt='%Y%m%dT%H%M%SZ') }}-{{ cluster_name }}"
crash_test_power_off_command: []
crash_test_power_on_command: []
crash_test_enforce_outage_limits: false
