# What the texts that this project grew out of ask for, row by row, and what shows that it is so here.
#
# kind: M mandatory, O optional, C a claim to be demonstrated, N stated as no goal, I information.
# tests: pytest's names; a name stands for all its cases. lab: the same, on the machines of the virtual lab.
# documents: pages, with #heading where one is meant.
#
# tests/test_requirements.py checks that these tests and documents exist.

# Entry points the user asked for

- id: US-01
  kind: M
  says: "`ansible-playbook deploy.yml`: brings three hosts from bare OS to a serving cluster with monitoring; second run reports `changed=0`; `--check --diff` works"
  tests:
    - tests/playbooks/test_inventory_checks.py
    - tests/playbooks/test_release.py
  lab:
    - tests/playbooks/virtual_lab/test_deployment.py::test_check_mode_succeeds_before_deployment
    - tests/playbooks/virtual_lab/test_deployment.py::test_deploy_succeeds_and_is_idempotent
    - tests/playbooks/virtual_lab/test_errors.py::test_preflight_reports_all_host_problems
  documents:
    - docs/ansible.md#deploy-with-ansible
- id: US-02
  kind: M
  says: "`ansible-playbook failover_test.yml`: kills the leader under load, waits, verifies, writes a report, exits non-zero on any violated property"
  tests:
    - tests/lab/experiments/test_checkers.py
    - tests/lab/simulator/world/test_backend.py::test_crash_test_causes_one_leader_change
  lab:
    - tests/playbooks/virtual_lab/test_deployment.py::test_cluster_survives_leader_crash_and_partition
    - tests/playbooks/virtual_lab/test_monitoring.py::test_failover_scenarios_pass
  documents:
    - docs/fault-injection.md#on-deployed-hosts
- id: US-03
  kind: M
  says: "`twistd paxosnode`: the node starts from the twistd plugin; `twistd --help` lists it; options validated before the reactor runs"
  tests:
    - tests/test_packaging.py::test_twistd_lists_paxosnode_plugin
    - tests/test_packaging.py::test_twistd_shows_paxosnode_options
    - tests/server/test_options.py
- id: US-04
  kind: M
  says: "Grafana dashboards: provisioned from files, no click needed, every panel has data during a bench run"
  tests:
    - tests/monitoring/test_contract.py
    - tests/monitoring/test_dashboards.py::test_dashboards_are_provisioned_from_files
    - tests/monitoring/test_dashboards.py::test_provisioned_data_source_matches_panels
  lab:
    - tests/playbooks/virtual_lab/test_deployment.py::test_deploy_succeeds_and_is_idempotent
  documents:
    - prometheus/README.md
- id: US-05
  kind: M
  says: "`bankclient --bench`: lab benchmark mode with the RTT statistics list; machine-readable output too"
  tests:
    - tests/client/cli/test_bankclient_live.py::test_report_goes_to_stdout_and_progress_to_stderr
    - tests/client/cli/benchmark/test_bench.py
    - tests/client/cli/benchmark/test_statistics.py
  lab:
    - tests/playbooks/virtual_lab/test_monitoring.py::test_failover_scenarios_pass

# Lab 5 text: Multi-Paxos bank

- id: L5-01
  kind: M
  says: "Multi-decree Paxos: consensus on a *sequence* of values, not one"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_13_to_16_and_52_standalone_roles_decide_values
    - tests/consensus/multipaxos/test_roles.py::test_l5_62_learns_in_any_order_decide_each_slot_exactly_once
    - tests/lab/simulator/test_swarm.py::test_swarm_passes
  documents:
    - docs/engines.md
- id: L5-02
  kind: M
  says: "Phase 1 runs once per leader change; afterwards only Phase 2 per value"
  tests:
    - tests/lab/simulator/test_swarm.py::test_leader_is_stable_without_faults
    - tests/lab/simulator/test_swarm.py::test_scenario_passes[leader-crash-idle*
  documents:
    - docs/engines.md
- id: L5-03
  kind: C
  says: "Steady state costs two message delays per value (accept, learn)"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_03_value_is_decided_in_two_message_delays
  documents:
    - docs/engines.md
- id: L5-04
  kind: M
  says: "A new leader's prepare covers all slots above the highest consecutively decided one"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_50_and_51_prepare_starts_after_adu
- id: L5-05
  kind: M
  says: "An acceptor answers a prepare only if its round is higher than the one it holds"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_05_and_55_stale_prepare_is_ignored
- id: L5-06
  kind: M
  says: "The promise lists (vrnd, vval) for every slot ≥ the prepare's slot in which this acceptor has accepted"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_06_18_19_and_58_promise_lists_sorted_votes_from_slot
- id: L5-07
  kind: M
  says: "For each slot above the prepare's slot the proposer is bound to the value with the highest vrnd in the quorum"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_phase1_binds_values
    - tests/lab/simulator/test_swarm.py::test_scenario_passes[leader-crash-one-vote*
- id: L5-08
  kind: M
  says: "Three role modules (proposer, acceptor, learner), each with constructor and one handler per message type"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_13_to_16_and_52_standalone_roles_decide_values
  documents:
    - docs/engines.md
- id: L5-09
  kind: M
  says: "A handler returns (message, output flag); without output every field is the zero value and callers must look at the flag first"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_27_quorum_without_votes_returns_empty_list
  documents:
    - docs/engines.md
- id: L5-10
  kind: M
  says: "The learner handler returns (value, slot id, output)"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_53_decision_contains_value_and_slot
- id: L5-11
  kind: M
  says: "Value = client id, client sequence number, no-op flag, account number, transaction"
  tests:
    - tests/protocol/test_command.py::test_command_round_trips
    - tests/protocol/test_message_encoding.py::test_noop_is_msgpack_nil
- id: L5-12
  kind: M
  says: "Round is an integer; the \"no round yet\" constant is −1"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_12_and_75_round_and_adu_start_at_minus_one
- id: L5-13
  kind: M
  says: "Prepare carries from, slot, crnd"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_13_to_16_and_52_standalone_roles_decide_values
    - tests/protocol/test_message_encoding.py::test_message_matches_golden_encoding
  documents:
    - docs/wire.md
- id: L5-14
  kind: M
  says: "Promise carries to, from, rnd and a list of (slot id, vrnd, vval)"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_13_to_16_and_52_standalone_roles_decide_values
    - tests/protocol/test_message_encoding.py::test_message_matches_golden_encoding
  documents:
    - docs/wire.md
- id: L5-15
  kind: M
  says: "Accept carries from, slot, rnd, value"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_13_to_16_and_52_standalone_roles_decide_values
    - tests/protocol/test_message_encoding.py::test_message_matches_golden_encoding
  documents:
    - docs/wire.md
- id: L5-16
  kind: M
  says: "Learn carries from, slot, rnd, value"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_13_to_16_and_52_standalone_roles_decide_values
    - tests/protocol/test_message_encoding.py::test_message_matches_golden_encoding
  documents:
    - docs/wire.md
- id: L5-17
  kind: M
  says: "Prepare's slot means \"first slot after the highest consecutive decided slot\" (but see TR-01)"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_50_and_51_prepare_starts_after_adu
- id: L5-18
  kind: M
  says: "The promise's slot list is sorted by increasing slot id"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_18_promise_reports_latest_vote_per_slot
- id: L5-19
  kind: M
  says: "An acceptor remembers the highest slot it has accepted (maxSlot) to build that list"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_06_18_19_and_58_promise_lists_sorted_votes_from_slot
- id: L5-20
  kind: C
  says: "A slot learnt as decided may be proposed and decided again after a leader change; the value must come out the same"
  tests:
    - tests/lab/simulator/test_swarm.py::test_scenario_passes[decided-again*
- id: L5-21
  kind: M
  says: "One `rnd` per acceptor over all slots; only vrnd/vval are per slot"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_56_accept_needs_round_at_least_promised
    - tests/consensus/multipaxos/test_roles.py::test_l5_57_higher_round_vote_replaces_earlier_vote
- id: L5-22
  kind: M
  says: "One `crnd` per proposer over all slots"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_37_crnd_starts_at_node_id_and_grows_by_cluster_size
- id: L5-23
  kind: M
  says: "Roles share no slot storage; each keeps its own"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_13_to_16_and_52_standalone_roles_decide_values
  documents:
    - docs/engines.md
- id: L5-24
  kind: M
  says: "The given definitions and test files are not to be edited; own tests go to separate files"
  tests:
    - tests/consensus/multipaxos/test_roles.py
- id: L5-25
  kind: M
  says: "Ignore a promise whose round differs from the proposer's current round"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_25_promise_for_other_round_is_ignored
- id: L5-26
  kind: M
  says: "Ignore a second promise from the same node for the same round"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_26_duplicate_promise_is_ignored
- id: L5-27
  kind: M
  says: "On quorum return the accepts for all bound slots; empty list (not \"none\") when bound to nothing; none when there is no output"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_27_quorum_without_votes_returns_empty_list
- id: L5-28
  kind: M
  says: "The accepts come in increasing, consecutive slot order"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_phase1_binds_values
- id: L5-29
  kind: M
  says: "A hole in the bound slots gets an accept with a no-op value"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_phase1_binds_values
- id: L5-30
  kind: M
  says: "Reported slots below the proposer's adu are ignored (figure 9 shows that slot = adu is ignored too, see TR-02)"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_phase1_binds_values
- id: L5-31
  kind: M
  says: "Proposer test 7: adu 1, promises {} then {slot 2 vrnd 1 v1} → accept slot 2 v1"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_phase1_binds_values
- id: L5-32
  kind: M
  says: "Proposer test 8: slot 2 reported with vrnd 0 v1 and vrnd 1 v2 → v2 wins"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_phase1_binds_values
- id: L5-33
  kind: M
  says: "Proposer test 9: slot 1 reported while adu = 1 is dropped, slot 2 goes to the higher vrnd"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_phase1_binds_values
- id: L5-34
  kind: M
  says: "Proposer test 10: slots 2 and 4 reported → accepts 2, no-op 3, 4"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_phase1_binds_values
- id: L5-35
  kind: M
  says: "Proposer test 11: duplicate promise ignored; mixed vrnds over slots 2, 4, 5 → accepts 2, no-op 3, 4 (higher vrnd), 5"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_phase1_binds_values
- id: L5-36
  kind: M
  says: "(course) five-node variants of the same tests, quorum = 3"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_phase1_binds_values
- id: L5-37
  kind: M
  says: "(course) `crnd` starts at the node id and grows by the number of nodes, so rounds are unique per node"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_37_crnd_starts_at_node_id_and_grows_by_cluster_size
    - tests/consensus/multipaxos/test_roles.py::test_l5_37_rounds_are_unique_per_node
- id: L5-38
  kind: M
  says: "(course) a promise that arrives after the quorum for the same round must not produce a second output"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_38_promise_after_quorum_is_ignored
- id: L5-39
  kind: M
  says: "Promise event: on quorum store the accepts, mark Phase 1 done, try to send"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_39_and_48_bound_accepts_precede_client_requests
- id: L5-40
  kind: M
  says: "Client request event: drop if not leader; if leader, queue; send only when Phase 1 is done"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_40_follower_rejects_and_candidate_queues_requests
- id: L5-41
  kind: M
  says: "adu-increment event: adu += 1; stop if not leader or Phase 1 not done; otherwise try to send"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_41_advancing_adu_sends_nothing_before_phase1
- id: L5-42
  kind: M
  says: "Phase 1 progress check: a timer runs after each prepare; if it fires without a quorum, raise crnd, prepare again, re-arm"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_42_phase1_timeout_retries_with_higher_round
- id: L5-43
  kind: C
  says: "The reason for that timer must be covered: the new leader's crnd may still be below the old leader's, and acceptors are silent about lower rounds"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_43_proposer_increases_round_until_promised
    - tests/lab/simulator/test_swarm.py::test_scenario_passes[duel*
- id: L5-44
  kind: M
  says: "Trust event: remember the new leader; start Phase 1 if it is this node"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_44_only_trusted_node_starts_phase1
- id: L5-45
  kind: M
  says: "Phase 2 progress check (re-send an accept that is not decided) is optional in the text; we need it, since the chat text demands liveness under loss"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_45_undecided_accept_is_retransmitted_unchanged
    - tests/lab/simulator/test_swarm.py::test_scenario_passes[loss-20*
- id: L5-46
  kind: M
  says: "An accept may be sent only if this node is leader and the previous slot is decided: alpha = 1"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_46_alpha_1_waits_for_previous_slot
- id: L5-47
  kind: O
  says: "alpha is a parameter (pipelining) even though the lab uses 1"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_47_window_is_limited_to_alpha_slots
- id: L5-48
  kind: M
  says: "Phase-1 accepts are sent before any client request"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_39_and_48_bound_accepts_precede_client_requests
- id: L5-49
  kind: M
  says: "With an empty accept queue the proposer takes the next client request; with nothing queued it waits"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_49_empty_queue_sends_nothing
- id: L5-50
  kind: M
  says: "A public operation to increment \"all decided up to\", called by the outside strictly in slot order"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_50_and_51_prepare_starts_after_adu
- id: L5-51
  kind: M
  says: "adu is used twice: in the prepare's slot and to release the next accept"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_50_and_51_prepare_starts_after_adu
- id: L5-52
  kind: M
  says: "Acceptor and learner have start, stop and deliver operations; roles run in their own message loop"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_13_to_16_and_52_standalone_roles_decide_values
  documents:
    - docs/teaching.md#differences-from-the-assignments
- id: L5-53
  kind: M
  says: "The learner wraps value and slot id into a decided-value record"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_53_decision_contains_value_and_slot
- id: L5-54
  kind: M
  says: "Constructor signatures stay as given (proposer also takes adu for tests)"
  tests:
    - tests/consensus/multipaxos/test_roles.py
  documents:
    - docs/teaching.md#differences-from-the-assignments
- id: L5-55
  kind: M
  says: "(course) prepare with a lower round than already seen in a prepare *or accept* is ignored"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_05_and_55_stale_prepare_is_ignored
- id: L5-56
  kind: M
  says: "(course) accept with a lower round is ignored; accept with an equal or higher round is taken, also without a preceding prepare, and raises rnd"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_56_accept_needs_round_at_least_promised
- id: L5-57
  kind: M
  says: "(course) re-accepting a slot in a higher round overwrites vrnd/vval and is reported in the next promise"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_57_higher_round_vote_replaces_earlier_vote
- id: L5-58
  kind: M
  says: "(course) the promise reports only slots ≥ the prepare's slot, with holes left out"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_06_18_19_and_58_promise_lists_sorted_votes_from_slot
- id: L5-59
  kind: M
  says: "(course) a learner needs a quorum of learns for the same slot and round from *distinct* senders"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_59_decision_needs_quorum_of_distinct_senders
- id: L5-60
  kind: M
  says: "(course) learns from an older round for that slot are ignored; a higher round resets the count"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_60_lower_round_is_ignored_and_higher_round_resets_tally
- id: L5-61
  kind: M
  says: "(course) further learns after the decision give no second output"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_61_learn_after_decision_is_ignored
- id: L5-62
  kind: M
  says: "(course) learns arriving in any slot order decide each slot exactly once (3 and 5 nodes)"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_62_learns_in_any_order_decide_each_slot_exactly_once
- id: L5-63
  kind: M
  says: "Replicated set of bank accounts; every node applies transactions in the same order"
  tests:
    - tests/integration/test_course_scenarios.py
    - tests/statemachine/test_replicated_state.py::test_state_is_independent_of_batching
  documents:
    - docs/guarantees.md
- id: L5-64
  kind: M
  says: "Parts: network layer, failure detector, leader detector, three roles, server module, client handler"
  tests:
    - tests/server/test_service.py::test_state_survives_leader_restart
  documents:
    - docs/architecture.md
- id: L5-65
  kind: M
  says: "Failure and leader detectors are reused unchanged"
  documents:
    - docs/teaching.md#differences-from-the-assignments
- id: L5-66
  kind: M
  says: "(course) failure detector: eventually perfect, increasing timeout, heartbeat request/reply, suspect/restore callbacks; a node is not special to itself"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_66_false_suspicion_increases_timeout
    - tests/consensus/multipaxos/test_roles.py::test_l5_66_crash_is_suspected_immediately_without_increasing_timeout
  documents:
    - docs/teaching.md#differences-from-the-assignments
- id: L5-67
  kind: M
  says: "(course) leader detector: monarchical, highest id wins, negative ids ignored, −1 when all suspected, subscribers get trust events (but see TR-05)"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_67_highest_unsuspected_id_leads
- id: L5-68
  kind: M
  says: "Server initialises and starts all parts"
  tests:
    - tests/server/test_service.py::test_state_survives_leader_restart
    - tests/server/test_service.py::test_start_returns_before_recovery_completes
- id: L5-69
  kind: M
  says: "Server multiplexes and demultiplexes messages to and from the network"
  tests:
    - tests/server/peers/test_manager.py::test_message_is_delivered_intact
    - tests/server/peers/test_manager.py::test_broadcast_is_encoded_once
- id: L5-70
  kind: M
  says: "Server stores the accounts"
  tests:
    - tests/integration/test_cluster.py::test_transactions_are_counted_and_all_nodes_agree
    - tests/apps/test_bank.py
- id: L5-71
  kind: M
  says: "Server tracks the highest decided slot"
  tests:
    - tests/observability/metrics/test_catalog.py::test_catalog_contains_stable_names
    - tests/server/test_service.py::test_status_contains_required_fields
  documents:
    - docs/metrics.md
- id: L5-72
  kind: M
  says: "Server applies transactions in slot order as they are decided"
  tests:
    - tests/statemachine/test_replicated_state.py::test_commands_apply_in_slot_order
- id: L5-73
  kind: M
  says: "Server tells the proposer when a slot is decided"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_46_alpha_1_waits_for_previous_slot
- id: L5-74
  kind: M
  says: "Server routes client requests to the proposer"
  tests:
    - tests/server/clients/test_port.py::test_requests_reach_driver_with_original_encoding
- id: L5-75
  kind: M
  says: "adu starts at −1"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_12_and_75_round_and_adu_start_at_minus_one
- id: L5-76
  kind: M
  says: "A decided value with slot > adu+1 is buffered"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_76_and_77_buffered_decisions_are_delivered_when_gap_fills
- id: L5-77
  kind: M
  says: "After each apply the buffered value of adu+1, if any, is handled next (all of them, without deep recursion)"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_76_and_77_buffered_decisions_are_delivered_when_gap_fills
- id: L5-78
  kind: M
  says: "Unknown account → create it with balance zero, then apply"
  tests:
    - tests/apps/test_bank.py::test_transaction_result_and_balances
- id: L5-79
  kind: M
  says: "Response = client id, client seq, transaction result, built from the decided value, handed to the client handler"
  tests:
    - tests/replica/test_driver.py::test_retry_at_new_leader_returns_original_result
    - tests/server/clients/test_port.py::test_reply_is_routed_to_latest_connection
- id: L5-80
  kind: M
  says: "No-op: nothing is applied, adu and the proposer's counter advance"
  tests:
    - tests/statemachine/test_replicated_state.py::test_noop_only_advances_applied_slot
- id: L5-81
  kind: M
  says: "(course) operations: balance (amount ignored), deposit (negative amount is an error), withdrawal (overdraft is an error that states balance and request), unknown operation is an error; the result carries account, balance, error text"
  tests:
    - tests/apps/test_bank.py::test_transaction_result_and_balances
- id: L5-82
  kind: C
  says: "A failed transaction still occupies its slot and gets a response"
  tests:
    - tests/statemachine/test_replicated_state.py::test_commands_apply_in_slot_order
- id: L5-83
  kind: M
  says: "Accept client connections; the client states its id at connect; the node stores and looks up the connection by id"
  tests:
    - tests/server/clients/test_port.py::test_welcome_contains_session_parameters
    - tests/server/clients/test_port.py::test_reply_is_routed_to_latest_connection
- id: L5-84
  kind: M
  says: "Redirect **on connect** to a non-leader: reply with the address of the node believed to be leader"
  tests:
    - tests/server/clients/test_port.py::test_non_leader_redirects_on_connect
    - tests/server/test_service.py::test_follower_redirects_on_connect_and_on_request
- id: L5-85
  kind: M
  says: "Redirect **on a request** sent to a non-leader"
  tests:
    - tests/replica/test_driver.py::test_follower_redirects_to_leader
    - tests/server/test_service.py::test_follower_redirects_on_connect_and_on_request
- id: L5-86
  kind: M
  says: "Send the response if the client is connected; ignore send errors"
  tests:
    - tests/server/clients/test_port.py::test_reply_to_disconnected_client_is_dropped
    - tests/server/net/test_turn.py::test_write_failure_aborts_only_that_connection
- id: L5-87
  kind: C
  says: "(implied) define what is sent when no leader is known: not in the text; see TR-04"
  tests:
    - tests/replica/test_driver.py::test_request_without_leader_gets_no_leader_reply
    - tests/server/test_service.py::test_isolated_node_reports_missing_quorum
- id: L5-88
  kind: M
  says: "Stand-alone client with a manual and a benchmark mode"
  tests:
    - tests/client/cli/test_bankclient_live.py::test_interactive_session
    - tests/client/cli/test_bankclient_live.py::test_open_loop
- id: L5-89
  kind: M
  says: "The client makes its own unique id (address-based or random) and uses it at connect and in every request"
  tests:
    - tests/client/test_session.py::test_handshake_precedes_first_request
    - tests/client/test_session.py::test_renewed_session_has_new_id_and_start_slot
- id: L5-90
  kind: M
  says: "Synchronous: one request outstanding"
  tests:
    - tests/client/cli/benchmark/test_bench.py::test_each_client_sends_requests_sequentially
- id: L5-91
  kind: M
  says: "Client-local sequence number, echoed in responses, used to match them"
  tests:
    - tests/client/test_session.py::test_duplicate_and_unrelated_replies_are_ignored
    - tests/client/test_session.py::test_reply_to_unsent_request_is_ignored
- id: L5-92
  kind: M
  says: "The client never sets the no-op flag; a server must reject one that does (our addition)"
  tests:
    - tests/protocol/test_command.py::test_invalid_command_is_rejected
    - tests/server/clients/test_port.py::test_invalid_request_closes_only_its_connection
- id: L5-93
  kind: M
  says: "Manual mode asks for account, transaction type, amount"
  tests:
    - tests/client/cli/test_bankclient_live.py::test_interactive_session
- id: L5-94
  kind: M
  says: "Benchmark mode: number of requests by flag"
  tests:
    - tests/client/cli/benchmark/test_bench.py::test_each_client_sends_requests_sequentially
    - tests/client/cli/test_bankclient_live.py::test_report_goes_to_stdout_and_progress_to_stderr
- id: L5-95
  kind: M
  says: "Benchmark mode: all transaction types, accounts 0..1000, amounts 0..10000, inclusive on both ends"
  tests:
    - tests/apps/test_bank_workload.py
- id: L5-96
  kind: M
  says: "RTT statistics: mean, minimum, maximum, median, standard deviation"
  tests:
    - tests/client/cli/benchmark/test_statistics.py
- id: L5-97
  kind: O
  says: "RTT statistics: 99th percentile"
  tests:
    - tests/client/cli/benchmark/test_statistics.py
- id: L5-98
  kind: M
  says: "Reconnect to a different node on a redirect received as answer to a connection attempt"
  tests:
    - tests/client/cli/test_bankclient_live.py::test_repl_shows_redirect
    - tests/client/test_session.py::test_request_is_retried_on_next_node_after_fault
- id: L5-99
  kind: M
  says: "… on a timeout of dial, read or write (three separate timeouts)"
  tests:
    - tests/client/test_session.py::test_outcome_after_timeout
    - tests/client/cli/test_bankclient_live.py::test_dial_timeout_triggers_failover
    - tests/client/cli/test_bankclient_live.py::test_write_timeout_triggers_failover
    - tests/client/cli/test_bankclient_live.py::test_unresponsive_cluster_gives_unknown_outcome
- id: L5-100
  kind: M
  says: "… on connection close"
  tests:
    - tests/client/test_session.py::test_request_is_retried_on_next_node_after_fault
    - tests/client/cli/test_bankclient_live.py::test_bench_fails_over
- id: L5-101
  kind: M
  says: "… on any other dial, read or write error"
  tests:
    - tests/client/test_session.py::test_request_is_retried_on_next_node_after_fault
    - tests/client/cli/test_bankclient_live.py::test_bench_fails_over
- id: L5-102
  kind: M
  says: "Persistent TCP connections between nodes; never one connection per message"
  tests:
    - tests/server/peers/test_link.py
    - tests/transport/test_transport.py::test_two_nodes_exchange_messages
- id: L5-103
  kind: M
  says: "Persistent TCP connections for clients"
  tests:
    - tests/client/test_leader_discovery.py::test_idle_connection_does_not_time_out
    - tests/client/test_leader_discovery.py::test_leader_connection_is_reused
- id: L5-104
  kind: M
  says: "Container image built from a Dockerfile, entry point is the server, extra arguments at the end of `docker run`"
  tests:
    - tests/docker/test_docker_files.py
  lab:
    - tests/docker/test_readme_in_containers.py::test_docker_run_cluster_survives_leader_kill
  documents:
    - docker/README.md
- id: L5-105
  kind: M
  says: "User-defined container network with its own subnet and a fixed address per node"
  tests:
    - tests/docker/test_docker_files.py
  lab:
    - tests/docker/test_readme_in_containers.py::test_docker_run_cluster_survives_leader_kill
  documents:
    - docker/README.md
- id: L5-106
  kind: M
  says: "Attach to a node's standard streams"
  tests:
    - tests/docker/test_docker_files.py
  lab:
    - tests/docker/test_readme_in_containers.py::test_docker_run_cluster_survives_leader_kill
  documents:
    - docker/README.md
- id: L5-107
  kind: M
  says: "Manual test 1: transactions from two different clients"
  tests:
    - tests/integration/test_course_scenarios.py::test_1_manual_clients_are_redirected_to_leader
  lab:
    - tests/playbooks/virtual_lab/test_deployment.py::test_clients_on_different_hosts_share_state
  documents:
    - docs/teaching.md#the-bank-lab
- id: L5-108
  kind: M
  says: "Manual test 2: a client that contacts a non-leader is redirected"
  tests:
    - tests/integration/test_course_scenarios.py::test_1_manual_clients_are_redirected_to_leader
  lab:
    - tests/playbooks/virtual_lab/test_deployment.py::test_clients_on_different_hosts_share_state
  documents:
    - docs/teaching.md#the-bank-lab
- id: L5-109
  kind: M
  says: "Manual test 3: a client moves on when no answer arrives in time **or** the leader connection is down"
  tests:
    - tests/client/cli/test_bankclient_live.py::test_repl_survives_failover
    - tests/client/cli/test_bankclient_live.py::test_unresponsive_cluster_gives_unknown_outcome
  lab:
    - tests/playbooks/virtual_lab/test_monitoring.py::test_failover_scenarios_pass
  documents:
    - docs/teaching.md#the-bank-lab
- id: L5-110
  kind: M
  says: "Benchmark test 1: one client, 500 unique commands, statistics reported"
  tests:
    - tests/integration/test_course_scenarios.py::test_2_leader_crash_during_500_transactions
  lab:
    - tests/playbooks/virtual_lab/test_monitoring.py::test_failover_scenarios_pass
  documents:
    - docs/teaching.md#the-bank-lab
- id: L5-111
  kind: M
  says: "Benchmark test 2: same, leader crashed meanwhile; afterwards prove no command was chosen twice"
  tests:
    - tests/lab/experiments/test_lab_profile.py::test_no_command_takes_two_slots_after_a_leader_crash
    - tests/integration/test_course_scenarios.py::test_2_leader_crash_during_500_transactions
  lab:
    - tests/playbooks/virtual_lab/test_monitoring.py::test_failover_scenarios_pass
  documents:
    - docs/teaching.md#the-bank-lab
- id: L5-112
  kind: M
  says: "Benchmark test 2: report the client-visible failover delay **and the share of it that is timeouts**"
  tests:
    - tests/checker/failover/test_breakdown.py
    - tests/lab/report/test_timeline.py
    - tests/client/cli/benchmark/test_bench.py::test_longest_gap_reports_timeout_share
  lab:
    - tests/playbooks/virtual_lab/test_monitoring.py::test_failover_scenarios_pass
  documents:
    - docs/teaching.md#the-bank-lab
- id: L5-113
  kind: M
  says: "Benchmark test 3: three clients at once on separate machines, statistics per client, compared with the single-client run"
  tests:
    - tests/integration/test_course_scenarios.py::test_3_three_clients_use_exactly_1500_slots
  lab:
    - tests/playbooks/virtual_lab/test_monitoring.py::test_failover_scenarios_pass
  documents:
    - docs/teaching.md#the-bank-lab
- id: L5-114
  kind: M
  says: "Benchmark test 3: all replicas have decided **exactly 1500 slots** and no command twice (see TR-06)"
  tests:
    - tests/integration/test_course_scenarios.py::test_3_three_clients_use_exactly_1500_slots
  lab:
    - tests/playbooks/virtual_lab/test_monitoring.py::test_failover_scenarios_pass
  documents:
    - docs/teaching.md#the-bank-lab
- id: L5-115
  kind: M
  says: "The demo runs on three machines, localhost is not enough"
  lab:
    - tests/playbooks/virtual_lab/test_deployment.py::test_deploy_succeeds_and_is_idempotent
    - tests/playbooks/virtual_lab/test_monitoring.py::test_failover_scenarios_pass
  documents:
    - docs/teaching.md#the-bank-lab
- id: L5-116
  kind: M
  says: "Able to explain code and design to staff"
  documents:
    - docs/architecture.md
    - docs/engines.md
    - docs/guarantees.md
- id: L5-117
  kind: I
  says: "30/50/20 weighting, 60 % to pass, 30–40 h effort, group work"

# EPaxos text: leaderless key-value store

- id: EP-01
  kind: M
  says: "Correct, **executing** EPaxos with key-value functionality (commands are run, not only committed)"
  tests:
    - tests/integration/test_engine_app_matrix.py
    - tests/client/cli/test_kvclient_live.py::test_epaxos_clients_fail_over_from_crashed_node
  documents:
    - docs/engines.md
- id: EP-02
  kind: M
  says: "Efficient log(s)"
  tests:
    - tests/consensus/epaxos/test_execution.py::test_blocked_instances_are_not_rescanned
    - tests/consensus/epaxos/test_conflicts.py::test_index_matches_brute_force
  documents:
    - docs/engines.md
- id: EP-03
  kind: M
  says: "Correctly synchronised log maintenance"
  tests:
    - tests/consensus/epaxos/test_replica.py::test_cluster_converges_after_random_faults
    - tests/lab/simulator/test_swarm.py::test_each_configuration_passes
- id: EP-04
  kind: M
  says: "Communication efficiency: thriftiness (send only to as many replicas as the quorum needs)"
  tests:
    - tests/consensus/epaxos/test_replica.py::test_thrifty_pre_accepts_at_quorum_and_broadcasts_commit
    - tests/consensus/epaxos/test_replica.py::test_disconnected_peer_is_not_selected
    - tests/consensus/epaxos/test_replica.py::test_unresponsive_peer_costs_one_timeout
    - "tests/lab/simulator/test_swarm.py::test_scenario_passes[thrifty-peer-down*"
- id: EP-05
  kind: M
  says: "Communication efficiency: batching"
  tests:
    - tests/consensus/epaxos/test_instance_queue.py::test_batches_grow_at_instance_limit
    - tests/consensus/epaxos/test_conflicts.py::test_batch_interferes_if_any_command_does
    - tests/monitoring/test_contract_engines.py
- id: EP-06
  kind: N
  says: "Garbage collection and long-lived replicas are non-goals of the text (we want compaction anyway, SY-05)"
  documents:
    - docs/engines.md
- id: EP-07
  kind: M
  says: "Fault tolerance and recovery are non-goals of the text (the user's crash tests make them a goal for us)"
  tests:
    - tests/consensus/epaxos/test_recovery.py
    - "tests/lab/simulator/test_swarm.py::test_scenario_passes[crash-elsewhere*"
    - "tests/lab/simulator/test_swarm.py::test_scenario_passes[power-cut-elsewhere*"
    - "tests/lab/simulator/test_swarm.py::test_scenario_passes[command-leader-crash-early*"
    - "tests/lab/simulator/test_swarm.py::test_scenario_passes[command-leader-crash-after-commit*"
    - "tests/lab/simulator/test_swarm.py::test_scenario_passes[recovered-as-noop*"
  documents:
    - docs/engines.md
- id: EP-08
  kind: I
  says: "Three parts: communication; logs; execution + batching + KV"
  documents:
    - docs/engines.md
- id: EP-09
  kind: I
  says: "Part A due dates, tarball hand-in"
  documents:
    - docs/engines.md
- id: EP-10
  kind: M
  says: "A configuration file that defines replica endpoints and nothing else"
  tests:
    - tests/config/test_config.py
  documents:
    - docs/configuration.md
- id: EP-11
  kind: M
  says: "Ready-made client program"
  tests:
    - tests/client/cli/test_kvclient_live.py
    - tests/client/cli/test_kvclient.py
  documents:
    - docs/applications.md
- id: EP-12
  kind: M
  says: "One interface definition file with all messages and services; existing definitions are not changed, additions allowed"
  tests:
    - tests/protocol/test_message_encoding.py::test_message_matches_golden_encoding
    - tests/protocol/test_message_encoding.py::test_every_message_has_golden_bytes
    - tests/consensus/test_message_encoding.py
    - tests/consensus/primary_backup/test_messages.py
    - tests/cli/test_docgen.py
  documents:
    - docs/wire.md
- id: EP-13
  kind: M
  says: "All replica logic in one place"
  documents:
    - docs/architecture.md
    - docs/engines.md
- id: EP-14
  kind: M
  says: "A launcher that starts several replicas at once"
  tests:
    - tests/integration/test_cluster.py::test_detached_cluster_runs_until_down
- id: EP-15
  kind: M
  says: "Stop them all in one go"
  tests:
    - tests/integration/test_cluster.py::test_detached_cluster_runs_until_down
    - tests/integration/test_cluster.py::test_reused_pid_is_not_killed
- id: EP-16
  kind: M
  says: "Clients use unary (one request, one reply) calls"
  tests:
    - tests/client/test_session.py
  documents:
    - docs/wire.md
- id: EP-17
  kind: M
  says: "Replicas use bidirectional streaming between each other"
  tests:
    - tests/transport/test_transport.py::test_two_nodes_exchange_messages
  documents:
    - docs/wire.md
- id: EP-18
  kind: M
  says: "Client mode: all requests to the first replica of the configuration"
  tests:
    - tests/client/cli/test_kvclient_live.py::test_epaxos_first_target_uses_only_first_node
  documents:
    - docs/applications.md
- id: EP-19
  kind: M
  says: "Client mode: round-robin over all replicas"
  tests:
    - tests/client/cli/test_kvclient_live.py::test_epaxos_round_robin_spreads_requests_evenly
    - tests/client/test_node_selection.py
  documents:
    - docs/applications.md
- id: EP-20
  kind: M
  says: "Many client proposals may be outstanding at once"
  tests:
    - tests/client/cli/test_kvclient_live.py::test_epaxos_clients_fail_over_from_crashed_node
    - tests/client/cli/test_kvclient_live.py::test_many_outstanding_requests_with_large_values
- id: EP-21
  kind: M
  says: "The reply must reach exactly the request that caused it, whatever order commits happen in"
  tests:
    - tests/client/cli/test_kvclient_live.py::test_epaxos_clients_fail_over_from_crashed_node
    - tests/client/test_session_outcomes.py
- id: EP-22
  kind: M
  says: "Each request's reply channel is stored with the proposal and found again at commit"
  tests:
    - tests/client/test_session.py
    - tests/server/clients/test_port.py
- id: EP-23
  kind: M
  says: "Each client request has a unique identity string"
  tests:
    - tests/client/test_session.py
  documents:
    - docs/wire.md
- id: EP-24
  kind: M
  says: "Works with many clients; tests need only one"
  tests:
    - tests/client/cli/test_kvclient_live.py::test_bench_is_linearizable_across_failover
    - tests/client/cli/test_kvclient_live.py::test_epaxos_round_robin_spreads_requests_evenly
- id: EP-25
  kind: M
  says: "Five-replica architecture is the reference; the code must take N"
  tests:
    - tests/consensus/epaxos/test_execution.py::test_quorum_sizes
    - tests/consensus/epaxos/test_replica.py::test_cluster_converges_after_random_faults
    - tests/lab/experiments/test_epaxos_examples.py
- id: EP-26
  kind: M
  says: "A propose handler for client calls"
  tests:
    - tests/consensus/epaxos/test_replica.py::test_non_conflicting_commands_take_fast_path
- id: EP-27
  kind: M
  says: "A dispatch handler for peer streams"
  tests:
    - tests/server/peers/test_manager.py::test_message_is_delivered_intact
- id: EP-28
  kind: M
  says: "The replica is a **single-threaded** event handler reading one queue; client and peer messages go through the same queue"
  documents:
    - docs/architecture.md
    - docs/engines.md
- id: EP-29
  kind: M
  says: "Messages to one replica are serialised through a per-peer outgoing queue with a single writer"
  tests:
    - tests/server/peers/test_link.py::test_messages_are_sent_in_order_in_one_write
- id: EP-30
  kind: M
  says: "Every replica dials every other one"
  tests:
    - tests/transport/test_transport.py::test_two_nodes_exchange_messages
- id: EP-31
  kind: M
  says: "Of the four streams per pair only two carry data: to a peer over the stream we dialled, from a peer over the one it dialled"
  tests:
    - tests/server/peers/test_link.py::test_data_on_outbound_link_is_protocol_error
  documents:
    - docs/wire.md
- id: EP-32
  kind: M
  says: "Proposal → wrapped in a container record → queue"
  tests:
    - tests/consensus/epaxos/test_replica.py::test_non_conflicting_commands_take_fast_path
- id: EP-33
  kind: M
  says: "Handling it sends pre-accept requests"
  tests:
    - tests/lab/experiments/test_epaxos_examples.py::test_sequential_conflicting_writes_take_fast_path
  documents:
    - docs/teaching.md
- id: EP-34
  kind: M
  says: "Peers answer with pre-accept replies"
  tests:
    - tests/lab/experiments/test_epaxos_examples.py::test_sequential_conflicting_writes_take_fast_path
  documents:
    - docs/teaching.md
- id: EP-35
  kind: M
  says: "On a quorum of replies: commit requests to **all other** replicas and a reply to the right client"
  tests:
    - tests/lab/experiments/test_epaxos_examples.py::test_sequential_conflicting_writes_take_fast_path
  documents:
    - docs/teaching.md
- id: EP-36
  kind: I
  says: "In part A the payload may be empty, only message types and recipients matter"
  documents:
    - docs/engines.md
- id: EP-37
  kind: M
  says: "Debug output of each message sent and received"
  tests:
    - tests/lab/experiments/test_epaxos_examples.py
  documents:
    - docs/teaching.md
- id: EP-38
  kind: M
  says: "A `metrics` facility whose contents are inspected"
  tests:
    - tests/integration/test_cluster.py::test_metrics_can_be_filtered
    - tests/monitoring/test_contract.py
  documents:
    - docs/metrics.md
- id: EP-39
  kind: M
  says: "(protocol) fast path: fast quorum with identical attributes commits in one round trip"
  tests:
    - tests/lab/experiments/test_epaxos_examples.py::test_sequential_conflicting_writes_take_fast_path
  documents:
    - docs/teaching.md
- id: EP-40
  kind: M
  says: "(protocol) slow path: accept phase with a majority when attributes differ"
  tests:
    - tests/lab/experiments/test_epaxos_examples.py::test_delayed_commit_forces_slow_path
  documents:
    - docs/teaching.md
- id: EP-41
  kind: M
  says: "(protocol) attributes: sequence number and dependencies computed from interfering commands (same key, at least one write)"
  tests:
    - tests/consensus/epaxos/test_conflicts.py
- id: EP-42
  kind: M
  says: "(protocol) execution: strongly connected components in dependency order, inside a component by sequence number, deterministic tie-break"
  tests:
    - tests/consensus/epaxos/test_execution.py
    - "tests/lab/simulator/test_swarm.py::test_scenario_passes[tie-in-component*"
- id: EP-43
  kind: M
  says: "(protocol) reply on commit for writes that return nothing, reply on execution for reads"
  tests:
    - tests/lab/experiments/test_epaxos_examples.py::test_read_waits_for_delayed_commit
  documents:
    - docs/engines.md
- id: EP-44
  kind: M
  says: "(protocol) keep the ballot at which a value was accepted apart from the highest ballot seen (published safety bug, LS-04)"
  tests:
    - tests/consensus/epaxos/test_recovery.py::test_joining_higher_ballot_does_not_promote_old_vote
    - tests/consensus/epaxos/test_recovery.py::test_single_ballot_variable_violates_agreement
    - "tests/lab/simulator/test_swarm.py::test_scenario_passes[two-recoverers*"
    - "tests/lab/simulator/test_swarm.py::test_scenario_passes[sutra*"
- id: EP-45
  kind: M
  says: "(protocol) explicit prepare / recovery of another replica's instance, no-op when nothing was seen"
  tests:
    - tests/consensus/epaxos/test_recovery.py
    - "tests/lab/simulator/test_swarm.py::test_scenario_passes[command-leader-crash-early*"
    - "tests/lab/simulator/test_swarm.py::test_scenario_passes[command-leader-crash-after-commit*"
    - "tests/lab/simulator/test_swarm.py::test_scenario_passes[recovered-as-noop*"
  documents:
    - docs/engines.md
- id: EP-46
  kind: M
  says: "Key-value operations: get, put; add delete and compare-and-set for usefulness"
  tests:
    - tests/apps/test_kv.py
    - tests/apps/test_kv_model.py
    - tests/client/cli/test_kvclient_live.py::test_single_commands
  documents:
    - docs/applications.md
- id: EP-47
  kind: I
  says: "Same directory structure as earlier projects"
  documents:
    - docs/engines.md

# Chat text: Multi-Paxos chat

- id: CH-01
  kind: M
  says: "A cluster configuration structure"
  tests:
    - tests/config/test_config.py
- id: CH-02
  kind: M
  says: "A generator for a default test configuration"
  tests:
    - tests/cli/test_config_commands.py
- id: CH-03
  kind: M
  says: "`-f`: number of tolerated failures; cluster size is 2f+1"
  tests:
    - tests/cli/test_config_commands.py
    - tests/integration/test_chat.py::test_course_experiments_pass
- id: CH-04
  kind: M
  says: "`-c`: configuration file name"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_chat_option_aliases
    - tests/test_doc_examples.py::test_page_examples_run_successfully[docs/teaching*
- id: CH-05
  kind: M
  says: "`-loss`: message-loss ratio, applied to all replicas **and clients** as if by the network"
  tests:
    - tests/integration/test_chat.py::test_course_experiments_pass
    - tests/server/clients/test_subscriptions.py::test_events_arrive_once_and_in_order_across_failovers
- id: CH-06
  kind: M
  says: "`-timeout`: message timeout setting"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_chat_option_aliases
    - tests/integration/test_chat.py::test_course_experiments_pass
- id: CH-07
  kind: M
  says: "Server 0 becomes master at first by itself"
  tests:
    - tests/integration/test_chat.py::test_course_experiments_pass
- id: CH-08
  kind: M
  says: "The master supports several proposals in parallel"
  tests:
    - tests/integration/test_chat.py::test_course_experiments_pass
- id: CH-09
  kind: M
  says: "A replica notices the master's death by missing heartbeat answers"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_66_false_suspicion_increases_timeout
    - tests/lab/simulator/test_swarm.py::test_scenario_passes[event-loop-stall*
- id: CH-10
  kind: C
  says: "Start order: master first, otherwise replicas start a view change; we should lift this restriction and keep a test that any order works"
  tests:
    - tests/integration/test_chat.py::test_servers_start_in_any_order
- id: CH-11
  kind: M
  says: "Server option `-c`"
  tests:
    - tests/test_doc_examples.py::test_page_examples_run_successfully[docs/teaching*
- id: CH-12
  kind: M
  says: "Server option `-uid`"
  tests:
    - tests/test_doc_examples.py::test_page_examples_run_successfully[docs/teaching*
- id: CH-13
  kind: M
  says: "Server option `-skip_slots 1,2,3,4`: the initial master leaves these slots out; accepted on server 0 only"
  tests:
    - tests/server/subservices/test_service_address.py::test_only_initial_multipaxos_leader_may_skip_slots
    - tests/server/subservices/test_service_address.py::test_proposer_skips_slots_until_deposed
    - tests/integration/test_chat.py::test_course_experiments_pass
- id: CH-14
  kind: M
  says: "State transfer logic is separate from the server so that persistence and crash recovery can be added"
  documents:
    - docs/architecture.md
- id: CH-15
  kind: M
  says: "Crash recovery is designed for but not implemented in the text; the user's crash tests require it"
  tests:
    - tests/integration/test_cluster.py::test_state_survives_crash_of_all_nodes
    - tests/integration/test_power_loss.py::test_acknowledged_writes_survive_power_loss
    - "tests/lab/simulator/test_swarm.py::test_scenario_passes[power-cut-all*"
- id: CH-16
  kind: M
  says: "A client sends messages continuously, one after another"
  tests:
    - tests/integration/test_chat.py::test_typed_lines_keep_their_order_under_loss
    - tests/integration/test_chat.py::test_course_experiments_pass
- id: CH-17
  kind: M
  says: "Each message has a random unique id"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_message_ids_are_unique
    - tests/apps/test_chat.py::test_retry_from_another_session_is_deduplicated
- id: CH-18
  kind: M
  says: "Message body random or typed by hand, chosen by `-manual`"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_workload_is_reproducible_except_for_ids
    - tests/integration/test_chat.py::test_terminal_ui_shows_incoming_messages_across_failover
- id: CH-19
  kind: M
  says: "Client option `-c`"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_chat_option_aliases
    - tests/test_doc_examples.py::test_page_examples_run_successfully[docs/teaching*
- id: CH-20
  kind: I
  says: "Error types for the view change; the view change uses exceptions"
  documents:
    - docs/engines.md
- id: CH-21
  kind: M
  says: "Structured messages only"
  tests:
    - tests/protocol/test_message_encoding.py
- id: CH-22
  kind: M
  says: "All-in-one run: generate configuration, start master, start replicas, run all clients in automatic mode"
  tests:
    - tests/integration/test_chat.py::test_course_experiments_pass
    - tests/test_doc_examples.py::test_page_examples_run_successfully[docs/teaching*
- id: CH-23
  kind: M
  says: "All-in-one options: `-f`, `-c`, `-skip_slots`, `-client_n`, `-loss`, `-timeout`"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_chat_option_aliases
    - tests/test_doc_examples.py::test_page_examples_run_successfully[docs/teaching*
- id: CH-24
  kind: M
  says: "Every option has a working default; `-h` explains all"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_every_command_has_help
- id: CH-25
  kind: M
  says: "Manual mode: generate configuration, share the same file between machines, start servers, start clients"
  tests:
    - tests/test_doc_examples.py::test_page_examples_run_successfully[docs/teaching*
  documents:
    - docs/teaching.md
- id: CH-26
  kind: O
  says: "The configuration may be edited by hand following the scheme"
  tests:
    - tests/config/test_config.py
- id: CH-27
  kind: M
  says: "A client keeps sending to the master after each received message; behaviour can be read from each process's log"
  tests:
    - tests/integration/test_chat.py::test_course_experiments_pass
- id: CH-28
  kind: M
  says: "Test 1, normal operation: the last log lines of all replicas agree for any f and any number of clients"
  tests:
    - tests/integration/test_chat.py::test_lab_servers_print_the_same_decisions
    - tests/integration/test_chat.py::test_course_experiments_pass
- id: CH-29
  kind: M
  says: "Test 2, primary dies: view change, another primary, traffic goes on, logs consistent"
  tests:
    - tests/integration/test_chat.py::test_course_experiments_pass
- id: CH-30
  kind: M
  says: "Test 3, primary dies f times: f view changes"
  tests:
    - tests/integration/test_chat.py::test_course_experiments_pass
- id: CH-31
  kind: M
  says: "Test 4, skipped slot: after the primary dies the new primary sees the empty slot everywhere, proposes a no-op, every log has it"
  tests:
    - tests/integration/test_chat.py::test_lab_servers_print_the_same_decisions
    - tests/integration/test_chat.py::test_course_experiments_pass
- id: CH-32
  kind: M
  says: "Test 5, message loss with small p: the system stays live"
  tests:
    - tests/integration/test_chat.py::test_course_experiments_pass
    - tests/lab/simulator/test_swarm.py::test_scenario_passes[loss-20*
- id: CH-33
  kind: M
  says: "Readable per-process logs"
  tests:
    - tests/integration/test_chat.py::test_lab_servers_print_the_same_decisions
    - tests/integration/test_chat.py::test_course_experiments_pass
  documents:
    - docs/teaching.md
- id: CH-34
  kind: M
  says: "Script-mode logs must let one kill a chosen server"
  tests:
    - tests/integration/test_chat.py::test_course_experiments_pass

# Auction A text: passive replication

- id: AU-01
  kind: M
  says: "Simple auction system resilient to at least one node failure"
  tests:
    - tests/integration/test_auction.py::test_twelve_step_course_scenario_passes
    - tests/integration/test_auction.py::test_acknowledged_bids_survive_primary_crash
- id: AU-02
  kind: M
  says: "Passive replication: all requests handled by the leader, any number of backups hold copies"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_commit_waits_for_every_backup
    - tests/consensus/primary_backup/test_replica.py::test_commit_waits_for_primary_disk
  documents:
    - docs/engines.md
- id: AU-03
  kind: M
  says: "The client needs no knowledge of the server system"
  tests:
    - tests/integration/test_chat.py::test_subscriber_misses_no_messages_across_failover
    - tests/test_doc_examples.py::test_page_examples_run_successfully[docs/teaching*
- id: AU-04
  kind: M
  says: "The service is always found at one particular client port (5000); on leader death another replica listens there with consistent state"
  tests:
    - tests/integration/test_auction.py::test_first_server_serves_alone_and_last_survivor_finishes
    - tests/integration/test_chat.py::test_subscriber_misses_no_messages_across_failover
    - tests/server/subservices/test_service_address.py
    - tests/test_doc_examples.py::test_page_examples_run_successfully[docs/teaching*
- id: AU-05
  kind: M
  says: "Leader also serves replicas on a server port (5400) which they dial"
  documents:
    - docs/wire.md
- id: AU-06
  kind: M
  says: "1 leader, n ≥ 1 replicas over bidirectional streams, n ≥ 1 clients over calls"
  tests:
    - tests/integration/test_auction.py::test_twelve_step_course_scenario_passes
- id: AU-07
  kind: M
  says: "Client dials the service, reads bids from standard input, sends them"
  tests:
    - tests/integration/test_auction.py::test_terminal_ui_treats_integers_as_bids_and_other_input_as_queries
- id: AU-08
  kind: M
  says: "Client: an integer is a bid; any other input asks for the result"
  tests:
    - tests/integration/test_auction.py::test_terminal_ui_treats_integers_as_bids_and_other_input_as_queries
- id: AU-09
  kind: M
  says: "Client option `-id`"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_auction_option_aliases
    - tests/test_doc_examples.py::test_page_examples_run_successfully[docs/teaching*
- id: AU-10
  kind: M
  says: "Server option `-port`; the first (5400) starts as leader, later ones in ascending order as replicas"
  tests:
    - tests/integration/test_auction.py::test_servers_join_a_lone_survivor
    - tests/test_doc_examples.py::test_page_examples_run_successfully[docs/teaching*
- id: AU-11
  kind: M
  says: "Leader keeps a map of connected replicas"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_status_reports_view_and_backup_progress
- id: AU-12
  kind: M
  says: "Leader keeps highest bid and highest bidder"
  tests:
    - tests/apps/test_auction.py::test_bid_succeeds_only_above_highest_bid
- id: AU-13
  kind: M
  says: "Leader keeps a flag whether an auction is live"
  tests:
    - tests/apps/test_auction.py::test_bid_at_deadline_fails_and_status_stays_available
- id: AU-14
  kind: M
  says: "Leader keeps an ordered leader queue of successor ids"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_lowest_id_is_first_primary
- id: AU-15
  kind: M
  says: "Every state change is broadcast to all replicas"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_commit_waits_for_every_backup
    - tests/consensus/primary_backup/test_replica.py::test_commit_waits_for_primary_disk
  documents:
    - docs/engines.md
- id: AU-16
  kind: M
  says: "A joining replica triggers a state broadcast (so it starts complete)"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_restarted_node_catches_up_before_joining_view
    - tests/consensus/primary_backup/test_replica.py::test_commits_wait_for_requested_member
- id: AU-17
  kind: M
  says: "Replicas replace their state with the broadcast one"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_restarted_node_catches_up_before_joining_view
    - tests/consensus/primary_backup/test_replica.py::test_commits_wait_for_requested_member
- id: AU-18
  kind: M
  says: "Leader failure is noticed by the broken stream"
  tests:
    - tests/integration/test_primary_backup.py::test_first_backup_replaces_crashed_primary_which_rejoins_last
- id: AU-19
  kind: M
  says: "All replicas look at the head of the leader queue; the one with that id becomes leader"
  tests:
    - tests/consensus/primary_backup/test_no_partitions.py::test_crashed_successor_is_skipped
    - tests/integration/test_primary_backup.py::test_first_backup_replaces_crashed_primary_which_rejoins_last
- id: AU-20
  kind: M
  says: "The new leader removes itself from the queue"
  tests:
    - tests/consensus/primary_backup/test_no_partitions.py::test_crashed_successor_is_skipped
    - tests/integration/test_primary_backup.py::test_first_backup_replaces_crashed_primary_which_rejoins_last
- id: AU-21
  kind: M
  says: "The new leader serves clients and the remaining replicas"
  tests:
    - tests/integration/test_auction.py::test_twelve_step_course_scenario_passes
    - tests/integration/test_auction.py::test_acknowledged_bids_survive_primary_crash
- id: AU-22
  kind: M
  says: "Replica failure: leader removes it from the map and the queue, tells the others, goes on"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_failed_backup_blocks_commits_until_view_change
    - tests/integration/test_primary_backup.py::test_crashed_backup_is_removed_from_view_and_rejoins
- id: AU-23
  kind: C
  says: "Claim: linearizable; an event is one complete call with its answer (success, fail, exception)"
  tests:
    - tests/apps/test_chat_auction_models.py
    - tests/integration/test_auction.py::test_acknowledged_bids_survive_primary_crash
- id: AU-24
  kind: C
  says: "A bid is acknowledged only after all replicas have acknowledged the new state (blocks on a dead replica; see TR-08)"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_commit_waits_for_every_backup
    - tests/consensus/primary_backup/test_replica.py::test_backup_with_hung_disk_is_removed
  documents:
    - docs/engines.md
- id: AU-25
  kind: C
  says: "Two equal bids at once: exactly one succeeds, the other gets a fail"
  tests:
    - tests/apps/test_auction.py::test_only_first_of_equal_bids_succeeds
    - tests/apps/test_chat_auction_models.py::test_valid_history_passes
    - tests/apps/test_chat_auction_models.py::test_invalid_history_fails
- id: AU-26
  kind: M
  says: "A bid not above the highest fails"
  tests:
    - tests/apps/test_auction.py::test_bid_succeeds_only_above_highest_bid
- id: AU-27
  kind: C
  says: "Any crash of a client or server is handled"
  tests:
    - tests/integration/test_auction.py::test_acknowledged_bids_survive_primary_crash
    - tests/integration/test_auction.py::test_terminal_ui_treats_integers_as_bids_and_other_input_as_queries
- id: AU-28
  kind: M
  says: "Outcomes of a bid: success, fail, exception"
  tests:
    - tests/apps/test_auction.py::test_out_of_range_bid_is_an_exception
    - tests/apps/test_auction.py::test_operations_on_missing_auction_fail
- id: AU-29
  kind: M
  says: "Result returns the highest bidder while live and the winner when closed"
  tests:
    - tests/apps/test_auction.py::test_bid_at_deadline_fails_and_status_stays_available
    - tests/client/cli/test_chat_auction_clients.py::test_status_includes_all_required_fields
- id: AU-30
  kind: M
  says: "An auction is started and closed by the server, also by a new leader after failover"
  tests:
    - tests/integration/test_auction.py::test_twelve_step_course_scenario_passes
    - tests/integration/test_auction.py::test_waiting_client_finds_the_auction_open_and_a_restart_does_not_reopen_it
    - tests/apps/test_auction.py::test_expired_auction_is_due_and_close_is_idempotent
    - tests/replica/clocks/test_proposer_time.py
    - tests/integration/test_auction.py::test_acknowledged_bids_survive_primary_crash
- id: AU-31
  kind: M
  says: "The twelve-step scenario (start, bid, result, crash, lower bid fails on new leader, close, winner) as a log"
  tests:
    - tests/integration/test_auction.py::test_twelve_step_course_scenario_passes
- id: AU-32
  kind: M
  says: "Architecture diagram and correctness argument"
  documents:
    - docs/architecture.md
    - docs/applications.md#linearizability

# Auction B text: primary and standbys

- id: AV-01
  kind: C
  says: "Nothing to install beyond the language"
  documents:
    - docs/teaching.md
- id: AV-02
  kind: M
  says: "Client started with an id argument; several clients at once"
  tests:
    - tests/integration/test_auction.py::test_acknowledged_bids_survive_primary_crash
    - tests/test_doc_examples.py::test_page_examples_run_successfully[docs/teaching*
- id: AV-03
  kind: M
  says: "Servers started with the same command; if one runs already, further ones become standbys"
  tests:
    - tests/integration/test_auction.py::test_first_server_serves_alone_and_last_survivor_finishes
    - tests/test_doc_examples.py::test_page_examples_run_successfully[docs/teaching*
    - tests/server/subservices/test_service_address.py
- id: AV-04
  kind: M
  says: "Several standbys can wait at once"
  tests:
    - tests/integration/test_auction.py::test_first_server_serves_alone_and_last_survivor_finishes
    - tests/test_doc_examples.py::test_page_examples_run_successfully[docs/teaching*
- id: AV-05
  kind: M
  says: "Standbys follow remaining time and highest bid from the primary"
  tests:
    - tests/apps/test_auction.py::test_replicas_agree_and_snapshot_restores_state
    - tests/integration/test_auction.py::test_acknowledged_bids_survive_primary_crash
- id: AV-06
  kind: M
  says: "Client calls: bid and result (status)"
  tests:
    - tests/integration/test_auction.py::test_twelve_step_course_scenario_passes
- id: AV-07
  kind: M
  says: "A client knows from the status whether it won"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_status_includes_all_required_fields
    - tests/apps/test_auction.py::test_only_first_of_equal_bids_succeeds
- id: AV-08
  kind: M
  says: "A bid waits for an acknowledgement that is success or failure"
  tests:
    - tests/integration/test_auction.py::test_twelve_step_course_scenario_passes
- id: AV-09
  kind: M
  says: "Success iff the bid is higher than the highest bid"
  tests:
    - tests/apps/test_auction.py::test_bid_succeeds_only_above_highest_bid
- id: AV-10
  kind: M
  says: "Server-side delay of 100 ms for every bid; the outcome is unknown to the client meanwhile"
  tests:
    - tests/server/clients/test_subscriptions.py::test_delayed_replies_are_sent_in_order
    - tests/integration/test_auction.py::test_acknowledged_bids_survive_primary_crash
- id: AV-11
  kind: C
  says: "After success the client must ask for status to know whether it still leads"
  documents:
    - docs/applications.md
- id: AV-12
  kind: M
  says: "An auction runs 45 seconds"
  tests:
    - tests/apps/test_auction.py::test_bid_at_deadline_fails_and_status_stays_available
    - tests/client/cli/test_chat_auction_clients.py::test_auction_commands_are_parsed
- id: AV-13
  kind: M
  says: "The highest bid starts at 0"
  tests:
    - tests/apps/test_auction.py::test_new_auction_reports_start_time_and_no_bids
- id: AV-14
  kind: M
  says: "The start time (Unix timestamp) is part of every status"
  tests:
    - tests/apps/test_auction.py::test_new_auction_reports_start_time_and_no_bids
- id: AV-15
  kind: M
  says: "Server listens on port 8000 while the auction runs"
  tests:
    - tests/server/subservices/test_service_address.py::test_leader_binds_service_address
    - tests/test_doc_examples.py::test_page_examples_run_successfully[docs/teaching*
- id: AV-16
  kind: M
  says: "After the end the server stays open for status requests"
  tests:
    - tests/apps/test_auction.py::test_bid_at_deadline_fails_and_status_stays_available
    - tests/test_doc_examples.py::test_page_examples_run_successfully[docs/teaching*
- id: AV-17
  kind: M
  says: "Status tells highest bid and running or finished"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_status_includes_all_required_fields
- id: AV-18
  kind: M
  says: "Standby polls status every 10 ms"
  documents:
    - docs/teaching.md
- id: AV-19
  kind: C
  says: "Standby state must be fresher than what clients have been told"
  tests:
    - tests/integration/test_auction.py::test_acknowledged_bids_survive_primary_crash
- id: AV-20
  kind: M
  says: "If the poll fails the standby tries to listen on the port; success makes it primary"
  tests:
    - tests/server/subservices/test_service_address.py::test_leader_binds_service_address
    - tests/integration/test_chat.py::test_subscriber_misses_no_messages_across_failover
- id: AV-21
  kind: M
  says: "If the port is taken it goes back to standby"
  tests:
    - tests/server/subservices/test_service_address.py::test_new_leader_retries_until_port_is_free
- id: AV-22
  kind: M
  says: "The new primary continues with the replicated start time and highest bid (the auction does not restart)"
  tests:
    - tests/integration/test_auction.py::test_acknowledged_bids_survive_primary_crash
    - tests/apps/test_chat_auction_models.py::test_invalid_history_fails
- id: AV-23
  kind: C
  says: "An acknowledged bid survives the crash"
  tests:
    - tests/integration/test_auction.py::test_acknowledged_bids_survive_primary_crash
    - tests/client/cli/test_chat_auction_clients.py::test_report_detects_lost_bids_and_wrong_winner
- id: AV-24
  kind: C
  says: "A bid without acknowledgement may or may not count; trying it again on the new primary must be consistent for the client"
  tests:
    - tests/apps/test_auction.py::test_retried_bid_returns_original_result
- id: AV-25
  kind: C
  says: "Acquiring the port is treated as acquiring a lock with a timeout; over the internet a load balancer would be needed"
  documents:
    - docs/operations.md#leader-discovery
- id: AV-26
  kind: N
  says: "Crash faults only, no Byzantine tolerance"
  documents:
    - docs/guarantees.md
- id: AV-27
  kind: C
  says: "One living server completes the auction (stronger than a majority; only true without partitions, TR-10)"
  tests:
    - tests/integration/test_auction.py::test_first_server_serves_alone_and_last_survivor_finishes
  documents:
    - docs/teaching.md#the-auction-with-a-leader-queue
- id: AV-28
  kind: M
  says: "Log of a run explained (\"explain…\" is left empty in the text)"
  documents:
    - docs/applications.md#example-failover
- id: AV-29
  kind: M
  says: "State precisely whether it is linearizable or sequentially consistent, with the definition (left empty in the text)"
  documents:
    - docs/applications.md#linearizability
- id: AV-30
  kind: M
  says: "Argue correctness without and with failures (left empty in the text)"
  documents:
    - docs/applications.md#linearizability

# Traps and contradictions: decisions needed before coding

- id: TR-01
  kind: M
  says: "Lab 5: Prepare.slot is \"the slot *after* the highest decided one\" in one place and \"the slot id *for* the highest decided slot\" in another (skeleton sends adu) → send adu+1; acceptor reports ≥ slot; proposer drops ≤ adu. Test that both encodings are safe"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_50_and_51_prepare_starts_after_adu
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_phase1_binds_values
  documents:
    - docs/teaching.md#differences-from-the-assignments
- id: TR-02
  kind: M
  says: "Lab 5: \"lower than adu\" versus figure 9 where slot = adu is dropped → drop ≤ adu"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_50_and_51_prepare_starts_after_adu
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_phase1_binds_values
  documents:
    - docs/teaching.md#differences-from-the-assignments
- id: TR-03
  kind: M
  says: "Lab 5: Response is said to carry AccountNum, the struct has it inside the transaction result; \"ClientReq\" is a typo for ClientSeq → one schema, account inside the result"
  tests:
    - tests/protocol/test_message_encoding.py::test_message_matches_golden_encoding
  documents:
    - docs/wire.md
- id: TR-04
  kind: M
  says: "Lab 5: redirect when the node knows no leader, or believes in a dead one, is unspecified; naive clients bounce between two nodes → explicit \"no leader, retry after\" answer; hop limit and backoff with jitter in the client"
  tests:
    - tests/replica/test_driver.py::test_request_without_leader_gets_no_leader_reply
    - tests/client/test_leader_discovery.py::test_redirect_loop_backs_off
    - tests/client/test_leader_discovery.py::test_round_ends_at_hop_limit
    - tests/lab/simulator/test_swarm.py::test_scenario_passes[redirect-loop*
- id: TR-05
  kind: M
  says: "Lab 5 + course: the monarchical detector hands leadership back as soon as a higher id recovers: a rejoin causes a second leader change, a flapping high id causes endless ones (compare LS-12) → keep the lab detector as the default \"lab\" policy, offer \"sticky\" policy as production default; failover test asserts the number of leader changes for each"
  tests:
    - tests/lab/simulator/test_swarm.py::test_scenario_passes[rolling-restart*
    - tests/lab/simulator/test_swarm.py::test_scenario_passes[isolated-node-rejoins*
    - tests/integration/test_course_scenarios.py
  documents:
    - docs/decisions.md
- id: TR-06
  kind: M
  says: "Lab 5: \"exactly 1500 slots\" breaks if anything but client commands consumes slots: leader barrier no-ops, session registration, membership or config entries, batches, re-proposed commands after a leader change → `lab` profile: one command per slot, no internal log entries, implicit sessions, reads go through the log; count = adu+1 on a fresh log, or delta between two marks. Outside that profile report commands and slots separately"
  tests:
    - tests/integration/test_course_scenarios.py::test_3_three_clients_use_exactly_1500_slots
  documents:
    - docs/guarantees.md
- id: TR-07
  kind: M
  says: "Auctions: port takeover works on one host only; on three machines the address must move → three interchangeable front doors: same-host port takeover (parity), floating address, client-side endpoint list. Twisted 26.10 lets user code set SO_REUSEADDR/SO_REUSEPORT (release notes, twisted#9101)"
  tests:
    - tests/server/subservices/test_service_address.py
    - tests/integration/test_chat.py::test_subscriber_misses_no_messages_across_failover
    - tests/integration/test_virtual_ip.py
    - tests/test_doc_examples.py::test_page_examples_run_successfully[docs/teaching*
  documents:
    - docs/operations.md#leader-discovery
- id: TR-08
  kind: M
  says: "Auction A: waiting for **all** replicas makes one dead or slow replica stop every bid until it is removed; removal by a wrong suspicion can lose safety → commit on a majority through the consensus log; keep \"ack-all\" as a documented mode with its failure shown in the simulator"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_commit_waits_for_every_backup
    - tests/consensus/primary_backup/test_replica.py::test_backup_with_hung_disk_is_removed
  documents:
    - docs/engines.md
- id: TR-09
  kind: M
  says: "Auction B: a retried bid that was applied before the crash would be answered \"too low\" by its own effect → per-client sequence numbers in the replicated state, first outcome remembered (exactly-once, SY-14)"
  tests:
    - tests/apps/test_auction.py::test_retried_bid_returns_original_result
- id: TR-10
  kind: M
  says: "Auctions: \"one living server suffices\" and \"leader queue\" both allow two leaders under a partition → fence with the consensus round; document that availability needs a majority; demonstrate the split-brain of the naive design in the simulator as a teaching test"
  tests:
    - tests/consensus/primary_backup/test_no_partitions.py::test_single_surviving_node_keeps_serving
    - tests/consensus/primary_backup/test_no_partitions.py::test_partition_causes_split_brain
    - "tests/lab/simulator/test_swarm.py::test_scenario_passes[pb-partition*"
  documents:
    - docs/engines.md
- id: TR-11
  kind: M
  says: "Auction B: end time from local clocks of different nodes → closing is a replicated command carrying the leader's deadline; monotonic clocks for waiting, wall clock only for display (LS-11)"
  tests:
    - tests/apps/test_auction.py::test_auction_stays_closed_under_leader_with_slower_clock
    - tests/replica/clocks/test_proposer_time.py
  documents:
    - docs/applications.md#deadlines
- id: TR-12
  kind: M
  says: "EPaxos vs Chat vs Lab 5: the texts exclude recovery, the user's crash tests need it → treat recovery as mandatory everywhere"
  tests:
    - tests/lab/simulator/test_swarm.py::test_scenario_passes
    - tests/integration/test_cluster.py::test_state_survives_crash_of_all_nodes
- id: TR-13
  kind: M
  says: "Lab 5: standard deviation of sample or population? closed-loop clients hide stalls (LS-20) → state \"sample (n−1)\" in the output; report gaps and an open-loop mode besides the lab table"
  tests:
    - tests/client/cli/benchmark/test_statistics.py
    - tests/client/cli/benchmark/test_bench.py::test_open_loop_measures_latency_from_due_time
- id: TR-14
  kind: M
  says: "Lab 5: 500 synchronous requests at sub-millisecond RTT end before a crash can be injected → the crash test counts acknowledged commands and kills at command k, not at time t"
  tests:
    - tests/client/cli/benchmark/test_bench.py::test_triggers_fire_at_exact_counts
    - tests/client/cli/test_bankclient_live.py::test_commands_apply_exactly_once_across_leader_crash
  lab:
    - tests/playbooks/virtual_lab/test_monitoring.py::test_failover_scenarios_pass
- id: TR-15
  kind: M
  says: "Chat: loss is injected at clients too, so a client must retry; with TCP \"loss\" means dropping whole messages above the transport → one fault layer at message level, seeded, same code in simulation and in live nodes"
  tests:
    - tests/lab/simulator/world/test_network.py::test_production_fault_rules_apply
    - tests/server/peers/test_faults.py
