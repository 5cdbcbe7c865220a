---
# Each release has its own directory, so a running node keeps its files until it restarts.

- name: Install the release
  ansible.builtin.include_tasks: install.yml
  when: cluster_release.release not in cluster_machine.facts.programs.complete

# The configuration is validated only when it changes, so an upgrade would not notice a broken application.
- name: Check that the release can load the custom application
  ansible.builtin.command:
    argv:
      - "{{ cluster_home }}/bin/python"
      - -Ic
      - |-
        import sys
        from paxos_twisted.apps.registry import find_application
        name = sys.argv[1]
        try:
            app = find_application(name)
        except ImportError as error:
            sys.exit(f"{error}. No node was modified. Adapt {name} to this release (CHANGELOG.md), or list its dependencies in cluster_extra_wheels.")
        if app is None:
            sys.exit(f"The release has no module or entry point named {name}. Check cluster_application_source.")
        if app.name != name:
            sys.exit(f"The application class is named {app.name}, but cluster_application is {name}. They must match.")
      - "{{ cluster_application }}"
  changed_when: false
  when: cluster_client[0] == 'paxosclient'

# The deployed code, not the new code, determines what the log can contain. Only the operator knows what clients will send.
- name: Ask the deployed application whether it accepts operation batches
  ansible.builtin.command:
    argv:
      - "{{ cluster_bin }}/python"
      - -Ic
      - |-
        import sys
        from paxos_twisted.apps.registry import find_application
        from paxos_twisted.statemachine.application import Application
        if hasattr(Application, "op_batch_type") and find_application(sys.argv[1]).state_machine().op_batch_type:
            print("accepts batches")
      - "{{ cluster_application }}"
  register: cluster_batch_support
  changed_when: false
  failed_when: false # the deployed release may be missing or broken
  when: cluster_client[0] == 'paxosclient'

- name: Require confirmation that no batches remain
  ansible.builtin.fail:
    msg: >-
      The deployed {{ cluster_application }} sets op_batch_type, but this release would stop at a batch. No node was modified. Stop
      the clients that send batches, run `paxosctl verify` and `paxosctl snapshot all`, and add -e confirm_no_batches=yes.
  when:
    - "'accepts batches' in cluster_batch_support.stdout_lines | default([])"
    - not confirm_no_batches | default(false) | bool
