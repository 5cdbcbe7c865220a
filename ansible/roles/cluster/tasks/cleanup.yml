---
# An interpreter is removed after the last release that uses it, so an interruption leaves every remaining release whole.
- name: Remove all releases except the current one and the previous two, and the interpreters that none of these uses
  ansible.builtin.shell:
    # Without .complete, a half-removed directory is installed again if it is needed.
    cmd: rm -f {{ item | quote }}/.complete && rm -rf {{ item | quote }}
  loop: "{{ cluster_machine.facts | paxos.twisted.obsolete_programs(cluster_release.release, cluster_python.directory) }}"
  changed_when: true
