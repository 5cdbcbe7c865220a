---
# Set prometheus_written_rules. The server's owner may keep rules in the same directory, even renamed copies of ours.
- name: Find the rules that this role has written
  ansible.builtin.shell:
    cmd: |
      for file in {{ prometheus_rule_directories | map('quote') | product(['/*.yml']) | map('join') | join(' ') }}; do
        if grep -qsxF "# Written by ansible/deploy.yml as ${file##*/}." "$file"; then echo "$file"; fi
      done
  register: prometheus_written_rules
  check_mode: false
  changed_when: false
