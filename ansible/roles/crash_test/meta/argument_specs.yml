---
argument_specs:
  main:
    short_description: Inject faults into a deployed cluster and check its guarantees.
    options:
      crash_test_scenarios:
        type: str
        description: Comma-separated scenario names, or all.
      crash_test_report_dir:
        type: path
        description: Report directory on the controller.
      crash_test_power_off_command:
        type: list
        elements: str
        description: Controller command that powers off a host, with {} for its name. If empty, the power loss scenario is skipped.
      crash_test_power_on_command:
        type: list
        elements: str
        description: Controller command that powers the host on again.
      crash_test_enforce_outage_limits:
        type: bool
        description: Also fail if an outage exceeds its limit, which can happen on any busy host.
      crash_test_agents_dir:
        type: path
        description: Only start the agents, and write their SSH commands to this private directory. Used by paxoscluster --inventory.
