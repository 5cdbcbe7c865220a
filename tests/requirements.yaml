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
    - tests/playbooks/test_virtual_lab.py::test_deploy_serves_and_a_second_run_changes_nothing
    - tests/playbooks/test_virtual_lab.py::test_everything_that_is_wrong_with_bare_machines_is_told_at_once
  documents:
    - docs/operations.md#with-playbooks
- id: US-02
  kind: M
  says: "`ansible-playbook failover_test.yml`: kills the leader under load, waits, verifies, writes a report, exits non-zero on any violated property"
  tests:
    - tests/lab/test_checkers.py
    - tests/lab/simulator/test_backend.py::test_the_crash_tests_of_machines
  lab:
    - tests/playbooks/test_virtual_lab.py::test_the_leader_is_killed_and_cut_off
  documents:
    - docs/fault-injection.md#on-machines
- id: US-03
  kind: M
  says: "`twistd paxosnode`: the node starts from the twistd plugin; `twistd --help` lists it; options validated before the reactor runs"
  tests:
    - tests/test_packaging.py::test_twistd_lists_the_node
    - tests/test_packaging.py::test_twistd_shows_the_options_of_the_node
    - tests/server/test_options.py
- id: US-04
  kind: M
  says: "Grafana dashboards: provisioned from files, no click needed, every panel has data during a bench run"
  tests:
    - tests/monitoring/test_contract.py
    - tests/monitoring/test_dashboards.py::test_the_dashboards_are_provisioned_from_files
    - tests/monitoring/test_dashboards.py::test_the_data_source_is_provisioned_as_the_panels_name_it
  lab:
    - tests/playbooks/test_virtual_lab.py::test_deploy_serves_and_a_second_run_changes_nothing
  documents:
    - prometheus/README.md
- id: US-05
  kind: M
  says: "`bankclient --bench`: lab benchmark mode with the RTT statistics list; machine-readable output too"
  tests:
    - tests/client/cli/test_bankclient_live.py::test_tables_go_to_stdout_and_the_progress_to_stderr
    - tests/client/cli/test_bench.py
    - tests/client/cli/test_statistics.py
  lab:
    - tests/playbooks/test_virtual_lab.py::test_the_leader_is_killed_and_cut_off

# Lab 5 text: Multi-Paxos bank

- id: L5-01
  kind: M
  says: "Multi-decree Paxos: consensus on a *sequence* of values, not one"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_13_to_16_and_52_a_conversation_of_the_three_roles_alone
    - tests/consensus/multipaxos/test_roles.py::test_l5_62_learns_in_any_order_decide_each_slot_exactly_once
    - tests/lab/simulator/test_swarm.py::test_a_swarm_of_seeds_is_clean
  documents:
    - docs/engines.md
- id: L5-02
  kind: M
  says: "Phase 1 runs once per leader change; afterwards only Phase 2 per value"
  tests:
    - tests/lab/simulator/test_swarm.py::test_a_quiet_cluster_keeps_its_leader
    - tests/lab/simulator/test_swarm.py::test_scenario[1 leader-crash-idle*
  documents:
    - docs/engines.md
- id: L5-03
  kind: C
  says: "Steady state costs two message delays per value (accept, learn)"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_03_a_value_is_decided_after_two_message_delays
  documents:
    - docs/engines.md
- id: L5-04
  kind: M
  says: "A new leader's prepare covers all slots above the highest consecutively decided one"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_50_and_51_adu_stands_in_the_next_prepare
- id: L5-05
  kind: M
  says: "An acceptor answers a prepare only if its round is higher than the one it holds"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_05_and_55_a_prepare_below_what_a_prepare_or_accept_has_shown_is_ignored
- id: L5-06
  kind: M
  says: "The promise lists (vrnd, vval) for every slot ≥ the prepare's slot in which this acceptor has accepted"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_06_18_19_and_58_the_promise_lists_votes_from_the_slot_on_sorted_holes_left_out
- id: L5-07
  kind: M
  says: "For each slot above the prepare's slot the proposer is bound to the value with the highest vrnd in the quorum"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_what_phase_1_binds
    - tests/lab/simulator/test_swarm.py::test_scenario[2 leader-crash-one-vote*
- id: L5-08
  kind: M
  says: "Three role modules (proposer, acceptor, learner), each with constructor and one handler per message type"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_13_to_16_and_52_a_conversation_of_the_three_roles_alone
  documents:
    - docs/engines.md
- id: L5-09
  kind: M
  says: "A handler returns (message, output flag); without output every field is the zero value and callers must look at the flag first"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_27_no_quorum_gives_none_and_a_quorum_bound_to_nothing_an_empty_list
  documents:
    - docs/engines.md
- id: L5-10
  kind: M
  says: "The learner handler returns (value, slot id, output)"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_53_a_decision_holds_value_and_slot
- id: L5-11
  kind: M
  says: "Value = client id, client sequence number, no-op flag, account number, transaction"
  tests:
    - tests/protocol/test_command.py::test_a_command_keeps_all_its_fields
    - tests/protocol/test_message_encoding.py::test_a_no_op_is_nil
- id: L5-12
  kind: M
  says: "Round is an integer; the \"no round yet\" constant is −1"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_12_and_75_no_round_is_minus_one_and_adu_starts_at_minus_one
- id: L5-13
  kind: M
  says: "Prepare carries from, slot, crnd"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_13_to_16_and_52_a_conversation_of_the_three_roles_alone
    - tests/protocol/test_message_encoding.py::test_message_has_these_bytes_and_is_read_from_them
  documents:
    - docs/wire.md
- id: L5-14
  kind: M
  says: "Promise carries to, from, rnd and a list of (slot id, vrnd, vval)"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_13_to_16_and_52_a_conversation_of_the_three_roles_alone
    - tests/protocol/test_message_encoding.py::test_message_has_these_bytes_and_is_read_from_them
  documents:
    - docs/wire.md
- id: L5-15
  kind: M
  says: "Accept carries from, slot, rnd, value"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_13_to_16_and_52_a_conversation_of_the_three_roles_alone
    - tests/protocol/test_message_encoding.py::test_message_has_these_bytes_and_is_read_from_them
  documents:
    - docs/wire.md
- id: L5-16
  kind: M
  says: "Learn carries from, slot, rnd, value"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_13_to_16_and_52_a_conversation_of_the_three_roles_alone
    - tests/protocol/test_message_encoding.py::test_message_has_these_bytes_and_is_read_from_them
  documents:
    - docs/wire.md
- id: L5-17
  kind: M
  says: "Prepare's slot means \"first slot after the highest consecutive decided slot\" (but see TR-01)"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_50_and_51_adu_stands_in_the_next_prepare
- id: L5-18
  kind: M
  says: "The promise's slot list is sorted by increasing slot id"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_18_promises_are_sorted_and_tell_the_newest_vote_of_every_slot
- id: L5-19
  kind: M
  says: "An acceptor remembers the highest slot it has accepted (maxSlot) to build that list"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_06_18_19_and_58_the_promise_lists_votes_from_the_slot_on_sorted_holes_left_out
- id: L5-20
  kind: C
  says: "A slot learnt as decided may be proposed and decided again after a leader change; the value must come out the same"
  tests:
    - tests/lab/simulator/test_swarm.py::test_scenario[22 decided-again*
- id: L5-21
  kind: M
  says: "One `rnd` per acceptor over all slots; only vrnd/vval are per slot"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_56_accepts_lower_equal_higher_and_without_a_prepare
    - tests/consensus/multipaxos/test_roles.py::test_l5_57_accepting_again_in_a_higher_round_overwrites_and_is_reported
- id: L5-22
  kind: M
  says: "One `crnd` per proposer over all slots"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_37_crnd_starts_at_the_node_id_and_grows_by_the_number_of_nodes
- id: L5-23
  kind: M
  says: "Roles share no slot storage; each keeps its own"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_13_to_16_and_52_a_conversation_of_the_three_roles_alone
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
    - tests/consensus/multipaxos/test_roles.py::test_l5_25_a_promise_of_another_round_is_ignored
- id: L5-26
  kind: M
  says: "Ignore a second promise from the same node for the same round"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_26_a_second_promise_of_the_same_node_is_ignored
- id: L5-27
  kind: M
  says: "On quorum return the accepts for all bound slots; empty list (not \"none\") when bound to nothing; none when there is no output"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_27_no_quorum_gives_none_and_a_quorum_bound_to_nothing_an_empty_list
- id: L5-28
  kind: M
  says: "The accepts come in increasing, consecutive slot order"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_what_phase_1_binds
- id: L5-29
  kind: M
  says: "A hole in the bound slots gets an accept with a no-op value"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_what_phase_1_binds
- id: L5-30
  kind: M
  says: "Reported slots below the proposer's adu are ignored (figure 9 shows that slot = adu is ignored too, see TR-02)"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_what_phase_1_binds
- id: L5-31
  kind: M
  says: "Proposer test 7: adu 1, promises {} then {slot 2 vrnd 1 v1} → accept slot 2 v1"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_what_phase_1_binds
- id: L5-32
  kind: M
  says: "Proposer test 8: slot 2 reported with vrnd 0 v1 and vrnd 1 v2 → v2 wins"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_what_phase_1_binds
- id: L5-33
  kind: M
  says: "Proposer test 9: slot 1 reported while adu = 1 is dropped, slot 2 goes to the higher vrnd"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_what_phase_1_binds
- id: L5-34
  kind: M
  says: "Proposer test 10: slots 2 and 4 reported → accepts 2, no-op 3, 4"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_what_phase_1_binds
- id: L5-35
  kind: M
  says: "Proposer test 11: duplicate promise ignored; mixed vrnds over slots 2, 4, 5 → accepts 2, no-op 3, 4 (higher vrnd), 5"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_what_phase_1_binds
- id: L5-36
  kind: M
  says: "(course) five-node variants of the same tests, quorum = 3"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_what_phase_1_binds
- id: L5-37
  kind: M
  says: "(course) `crnd` starts at the node id and grows by the number of nodes, so rounds are unique per node"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_37_crnd_starts_at_the_node_id_and_grows_by_the_number_of_nodes
    - tests/consensus/multipaxos/test_roles.py::test_l5_37_rounds_of_different_nodes_never_meet
- id: L5-38
  kind: M
  says: "(course) a promise that arrives after the quorum for the same round must not produce a second output"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_38_a_promise_after_the_quorum_gives_no_second_output
- id: L5-39
  kind: M
  says: "Promise event: on quorum store the accepts, mark Phase 1 done, try to send"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_39_and_48_a_quorum_stores_the_accepts_and_they_go_before_client_requests
- id: L5-40
  kind: M
  says: "Client request event: drop if not leader; if leader, queue; send only when Phase 1 is done"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_40_a_request_is_dropped_by_a_follower_and_queued_by_the_leader_until_phase_1_is_done
- id: L5-41
  kind: M
  says: "adu-increment event: adu += 1; stop if not leader or Phase 1 not done; otherwise try to send"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_41_an_adu_increment_sends_nothing_without_phase_1
- id: L5-42
  kind: M
  says: "Phase 1 progress check: a timer runs after each prepare; if it fires without a quorum, raise crnd, prepare again, re-arm"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_42_phase_1_without_a_quorum_is_repeated_in_a_higher_round
- id: L5-43
  kind: C
  says: "The reason for that timer must be covered: the new leader's crnd may still be below the old leader's, and acceptors are silent about lower rounds"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_43_acceptors_are_silent_about_lower_rounds_so_the_new_leader_must_climb
    - tests/lab/simulator/test_swarm.py::test_scenario[7 duel*
- id: L5-44
  kind: M
  says: "Trust event: remember the new leader; start Phase 1 if it is this node"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_44_trust_starts_phase_1_only_at_the_trusted_node
- id: L5-45
  kind: M
  says: "Phase 2 progress check (re-send an accept that is not decided) is optional in the text; we need it, since the chat text demands liveness under loss"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_45_an_accept_that_is_not_decided_is_sent_again_unchanged
    - tests/lab/simulator/test_swarm.py::test_scenario[19 loss-20*
- id: L5-46
  kind: M
  says: "An accept may be sent only if this node is leader and the previous slot is decided: alpha = 1"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_46_alpha_1_sends_a_slot_when_the_one_before_is_decided
- id: L5-47
  kind: O
  says: "alpha is a parameter (pipelining) even though the lab uses 1"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_47_alpha_slots_may_be_open
- id: L5-48
  kind: M
  says: "Phase-1 accepts are sent before any client request"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_39_and_48_a_quorum_stores_the_accepts_and_they_go_before_client_requests
- id: L5-49
  kind: M
  says: "With an empty accept queue the proposer takes the next client request; with nothing queued it waits"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_49_nothing_queued_nothing_sent
- id: L5-50
  kind: M
  says: "A public operation to increment \"all decided up to\", called by the outside strictly in slot order"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_50_and_51_adu_stands_in_the_next_prepare
- id: L5-51
  kind: M
  says: "adu is used twice: in the prepare's slot and to release the next accept"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_50_and_51_adu_stands_in_the_next_prepare
- id: L5-52
  kind: M
  says: "Acceptor and learner have start, stop and deliver operations; roles run in their own message loop"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_13_to_16_and_52_a_conversation_of_the_three_roles_alone
  documents:
    - docs/teaching.md#what-is-different
- id: L5-53
  kind: M
  says: "The learner wraps value and slot id into a decided-value record"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_53_a_decision_holds_value_and_slot
- id: L5-54
  kind: M
  says: "Constructor signatures stay as given (proposer also takes adu for tests)"
  tests:
    - tests/consensus/multipaxos/test_roles.py
  documents:
    - docs/teaching.md#what-is-different
- id: L5-55
  kind: M
  says: "(course) prepare with a lower round than already seen in a prepare *or accept* is ignored"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_05_and_55_a_prepare_below_what_a_prepare_or_accept_has_shown_is_ignored
- id: L5-56
  kind: M
  says: "(course) accept with a lower round is ignored; accept with an equal or higher round is taken, also without a preceding prepare, and raises rnd"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_56_accepts_lower_equal_higher_and_without_a_prepare
- id: L5-57
  kind: M
  says: "(course) re-accepting a slot in a higher round overwrites vrnd/vval and is reported in the next promise"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_57_accepting_again_in_a_higher_round_overwrites_and_is_reported
- id: L5-58
  kind: M
  says: "(course) the promise reports only slots ≥ the prepare's slot, with holes left out"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_06_18_19_and_58_the_promise_lists_votes_from_the_slot_on_sorted_holes_left_out
- id: L5-59
  kind: M
  says: "(course) a learner needs a quorum of learns for the same slot and round from *distinct* senders"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_59_a_quorum_of_distinct_senders_is_needed
- id: L5-60
  kind: M
  says: "(course) learns from an older round for that slot are ignored; a higher round resets the count"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_60_older_rounds_are_ignored_and_a_higher_one_resets_the_count
- id: L5-61
  kind: M
  says: "(course) further learns after the decision give no second output"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_61_learns_after_the_decision_give_no_second_output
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
    - tests/statemachine/test_replicated_state.py::test_replicas_with_equal_slots_are_equal_whatever_the_batches_were
  documents:
    - docs/guarantees.md
- id: L5-64
  kind: M
  says: "Parts: network layer, failure detector, leader detector, three roles, server module, client handler"
  tests:
    - tests/server/test_service.py::test_a_cluster_serves_survives_a_stop_and_keeps_its_money
  documents:
    - docs/architecture.md
- id: L5-65
  kind: M
  says: "Failure and leader detectors are reused unchanged"
  documents:
    - docs/teaching.md#what-is-different
- id: L5-66
  kind: M
  says: "(course) failure detector: eventually perfect, increasing timeout, heartbeat request/reply, suspect/restore callbacks; a node is not special to itself"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_66_the_failure_detector_suspects_restores_and_lengthens_its_delay
    - tests/consensus/multipaxos/test_roles.py::test_l5_66_a_crashed_process_is_suspected_at_once_and_its_return_does_not_lengthen_the_delay
  documents:
    - docs/teaching.md#what-is-different
- id: L5-67
  kind: M
  says: "(course) leader detector: monarchical, highest id wins, negative ids ignored, −1 when all suspected, subscribers get trust events (but see TR-05)"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_67_the_highest_unsuspected_id_leads
- id: L5-68
  kind: M
  says: "Server initialises and starts all parts"
  tests:
    - tests/server/test_service.py::test_a_cluster_serves_survives_a_stop_and_keeps_its_money
    - tests/server/test_service.py::test_starting_does_not_block_and_tells_why_it_is_not_ready
- id: L5-69
  kind: M
  says: "Server multiplexes and demultiplexes messages to and from the network"
  tests:
    - tests/server/peers/test_manager.py::test_every_kind_of_message_passes
    - tests/server/peers/test_manager.py::test_a_message_goes_to_its_receivers_and_is_encoded_once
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
    - tests/observability/test_metrics.py::test_catalogue_holds_the_promised_names
    - tests/server/test_service.py::test_status_has_what_tools_read
  documents:
    - docs/metrics.md
- id: L5-72
  kind: M
  says: "Server applies transactions in slot order as they are decided"
  tests:
    - tests/statemachine/test_replicated_state.py::test_commands_are_applied_in_slot_order_and_a_failed_one_takes_its_slot
- id: L5-73
  kind: M
  says: "Server tells the proposer when a slot is decided"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_46_alpha_1_sends_a_slot_when_the_one_before_is_decided
- id: L5-74
  kind: M
  says: "Server routes client requests to the proposer"
  tests:
    - tests/server/clients/test_port.py::test_requests_reach_the_driver_as_the_bytes_that_came
- id: L5-75
  kind: M
  says: "adu starts at −1"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_12_and_75_no_round_is_minus_one_and_adu_starts_at_minus_one
- id: L5-76
  kind: M
  says: "A decided value with slot > adu+1 is buffered"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_76_and_77_decisions_above_a_hole_wait_and_follow_at_once_without_recursion
- id: L5-77
  kind: M
  says: "After each apply the buffered value of adu+1, if any, is handled next (all of them, without deep recursion)"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_76_and_77_decisions_above_a_hole_wait_and_follow_at_once_without_recursion
- id: L5-78
  kind: M
  says: "Unknown account → create it with balance zero, then apply"
  tests:
    - tests/apps/test_bank.py::test_teller
- id: L5-79
  kind: M
  says: "Response = client id, client seq, transaction result, built from the decided value, handed to the client handler"
  tests:
    - tests/replica/test_driver.py::test_a_repeated_request_gets_its_first_answer_at_the_next_leader
    - tests/server/clients/test_port.py::test_a_reply_goes_where_its_client_asked_last
- id: L5-80
  kind: M
  says: "No-op: nothing is applied, adu and the proposer's counter advance"
  tests:
    - tests/statemachine/test_replicated_state.py::test_a_no_op_moves_only_the_position
- id: L5-81
  kind: M
  says: "(course) operations: balance (amount ignored), deposit (negative amount is an error), withdrawal (overdraft is an error that states balance and request), unknown operation is an error; the result carries account, balance, error text"
  tests:
    - tests/apps/test_bank.py::test_teller
- id: L5-82
  kind: C
  says: "A failed transaction still occupies its slot and gets a response"
  tests:
    - tests/statemachine/test_replicated_state.py::test_commands_are_applied_in_slot_order_and_a_failed_one_takes_its_slot
- id: L5-83
  kind: M
  says: "Accept client connections; the client states its id at connect; the node stores and looks up the connection by id"
  tests:
    - tests/server/clients/test_port.py::test_a_client_is_welcomed_with_what_a_session_needs
    - tests/server/clients/test_port.py::test_a_reply_goes_where_its_client_asked_last
- id: L5-84
  kind: M
  says: "Redirect **on connect** to a non-leader: reply with the address of the node believed to be leader"
  tests:
    - tests/server/clients/test_port.py::test_where_to_go_is_said_on_connecting
    - tests/server/test_service.py::test_a_follower_redirects_on_connecting_and_on_request
- id: L5-85
  kind: M
  says: "Redirect **on a request** sent to a non-leader"
  tests:
    - tests/replica/test_driver.py::test_a_follower_directs_clients_to_the_leader
    - tests/server/test_service.py::test_a_follower_redirects_on_connecting_and_on_request
- id: L5-86
  kind: M
  says: "Send the response if the client is connected; ignore send errors"
  tests:
    - tests/server/clients/test_port.py::test_a_reply_for_a_client_that_has_gone_is_dropped
    - tests/server/test_turn.py::test_a_connection_that_cannot_be_written_disturbs_no_other
- id: L5-87
  kind: C
  says: "(implied) define what is sent when no leader is known: not in the text; see TR-04"
  tests:
    - tests/replica/test_driver.py::test_without_a_leader_clients_are_told_so
    - tests/server/test_service.py::test_a_node_alone_says_that_a_majority_is_missing
- id: L5-88
  kind: M
  says: "Stand-alone client with a manual and a benchmark mode"
  tests:
    - tests/client/cli/test_bankclient_live.py::test_a_conversation
    - tests/client/cli/test_bankclient_live.py::test_open_loop
- id: L5-89
  kind: M
  says: "The client makes its own unique id (address-based or random) and uses it at connect and in every request"
  tests:
    - tests/client/test_session.py::test_hello_names_cluster_application_and_client_and_nothing_precedes_the_welcome
    - tests/client/test_session.py::test_an_expired_session_is_renewed_with_a_new_id_and_a_fresh_welcome
- id: L5-90
  kind: M
  says: "Synchronous: one request outstanding"
  tests:
    - tests/client/cli/test_bench.py::test_each_client_sends_its_number_of_requests_one_at_a_time
- id: L5-91
  kind: M
  says: "Client-local sequence number, echoed in responses, used to match them"
  tests:
    - tests/client/test_session.py::test_duplicate_and_foreign_replies_are_ignored
    - tests/client/test_session.py::test_an_answer_to_a_request_that_was_never_sent_is_ignored
- id: L5-92
  kind: M
  says: "The client never sets the no-op flag; a server must reject one that does (our addition)"
  tests:
    - tests/protocol/test_command.py::test_the_codec_lets_no_such_command_in
    - tests/server/clients/test_port.py::test_what_is_no_request_ends_that_connection_only
- id: L5-93
  kind: M
  says: "Manual mode asks for account, transaction type, amount"
  tests:
    - tests/client/cli/test_bankclient_live.py::test_a_conversation
- id: L5-94
  kind: M
  says: "Benchmark mode: number of requests by flag"
  tests:
    - tests/client/cli/test_bench.py::test_each_client_sends_its_number_of_requests_one_at_a_time
    - tests/client/cli/test_bankclient_live.py::test_tables_go_to_stdout_and_the_progress_to_stderr
- id: L5-95
  kind: M
  says: "Benchmark mode: all transaction types, accounts 0..1000, amounts 0..10000, inclusive on both ends"
  tests:
    - tests/apps/test_bank_workload.py
- id: L5-96
  kind: M
  says: "RTT statistics: mean, minimum, maximum, median, standard deviation"
  tests:
    - tests/client/cli/test_statistics.py
- id: L5-97
  kind: O
  says: "RTT statistics: 99th percentile"
  tests:
    - tests/client/cli/test_statistics.py
- id: L5-98
  kind: M
  says: "Reconnect to a different node on a redirect received as answer to a connection attempt"
  tests:
    - tests/client/cli/test_bankclient_live.py::test_a_person_sees_the_redirect
    - tests/client/test_session.py::test_after_trouble_the_next_node_gets_the_same_request
- id: L5-99
  kind: M
  says: "… on a timeout of dial, read or write (three separate timeouts)"
  tests:
    - tests/client/test_session.py::test_when_time_runs_out
    - tests/client/cli/test_bankclient_live.py::test_a_black_hole_is_left_after_the_dial_timeout
    - tests/client/cli/test_bankclient_live.py::test_a_node_that_takes_no_bytes_is_left_after_the_write_timeout
    - tests/client/cli/test_bankclient_live.py::test_a_silent_cluster_leaves_the_outcome_unknown
- id: L5-100
  kind: M
  says: "… on connection close"
  tests:
    - tests/client/test_session.py::test_after_trouble_the_next_node_gets_the_same_request
    - tests/client/cli/test_bankclient_live.py::test_the_bench_goes_on_elsewhere
- id: L5-101
  kind: M
  says: "… on any other dial, read or write error"
  tests:
    - tests/client/test_session.py::test_after_trouble_the_next_node_gets_the_same_request
    - tests/client/cli/test_bankclient_live.py::test_the_bench_goes_on_elsewhere
- id: L5-102
  kind: M
  says: "Persistent TCP connections between nodes; never one connection per message"
  tests:
    - tests/server/peers/test_link.py
    - tests/transport/test_transport.py::test_two_nodes_find_each_other_and_talk
- id: L5-103
  kind: M
  says: "Persistent TCP connections for clients"
  tests:
    - tests/client/test_leader_discovery.py::test_an_idle_connection_is_not_left_for_its_silence
    - tests/client/test_leader_discovery.py::test_the_leader_is_remembered_and_used_for_the_next_request
- id: L5-104
  kind: M
  says: "Container image built from a Dockerfile, entry point is the server, extra arguments at the end of `docker run`"
  tests:
    - tests/docker/test_docker_files.py
  lab:
    - tests/docker/readme_in_containers.py::test_docker_run_cluster_survives_leader_kill
  documents:
    - docker/README.md
- id: L5-105
  kind: M
  says: "User-defined container network with its own subnet and a fixed address per node"
  tests:
    - tests/docker/test_docker_files.py
  lab:
    - tests/docker/readme_in_containers.py::test_docker_run_cluster_survives_leader_kill
  documents:
    - docker/README.md
- id: L5-106
  kind: M
  says: "Attach to a node's standard streams"
  tests:
    - tests/docker/test_docker_files.py
  lab:
    - tests/docker/readme_in_containers.py::test_docker_run_cluster_survives_leader_kill
  documents:
    - docker/README.md
- id: L5-107
  kind: M
  says: "Manual test 1: transactions from two different clients"
  tests:
    - tests/integration/test_course_scenarios.py::test_1_two_clients_by_hand_one_of_them_redirected
  lab:
    - tests/playbooks/test_virtual_lab.py::test_two_people_at_two_machines_one_of_them_redirected
  documents:
    - docs/teaching.md#the-bank-lab
- id: L5-108
  kind: M
  says: "Manual test 2: a client that contacts a non-leader is redirected"
  tests:
    - tests/integration/test_course_scenarios.py::test_1_two_clients_by_hand_one_of_them_redirected
  lab:
    - tests/playbooks/test_virtual_lab.py::test_two_people_at_two_machines_one_of_them_redirected
  documents:
    - docs/teaching.md#the-bank-lab
- id: L5-109
  kind: M
  says: "Manual test 3: a client moves on when no answer arrives in time **or** the leader connection is down"
  tests:
    - tests/client/cli/test_bankclient_live.py::test_a_person_sees_that_the_leader_is_gone_and_the_next_one_answers
    - tests/client/cli/test_bankclient_live.py::test_a_silent_cluster_leaves_the_outcome_unknown
  lab:
    - tests/playbooks/test_virtual_lab.py::test_the_leader_is_killed_and_cut_off
  documents:
    - docs/teaching.md#the-bank-lab
- id: L5-110
  kind: M
  says: "Benchmark test 1: one client, 500 unique commands, statistics reported"
  tests:
    - tests/integration/test_course_scenarios.py::test_2_five_hundred_transactions_and_the_leader_crashes
  lab:
    - tests/playbooks/test_virtual_lab.py::test_the_leader_is_killed_and_cut_off
  documents:
    - docs/teaching.md#the-bank-lab
- id: L5-111
  kind: M
  says: "Benchmark test 2: same, leader crashed meanwhile; afterwards prove no command was chosen twice"
  tests:
    - tests/integration/test_course_scenarios.py::test_2_five_hundred_transactions_and_the_leader_crashes
  lab:
    - tests/playbooks/test_virtual_lab.py::test_the_leader_is_killed_and_cut_off
  documents:
    - docs/teaching.md#the-bank-lab
- id: L5-112
  kind: M
  says: "Benchmark test 2: report the client-visible failover delay **and the share of it that is timeouts**"
  tests:
    - tests/checker/failover/test_breakdown.py
    - tests/lab/report/test_timeline.py
    - tests/client/cli/test_bench.py::test_the_gap_names_its_share_of_timeouts
  lab:
    - tests/playbooks/test_virtual_lab.py::test_the_leader_is_killed_and_cut_off
  documents:
    - docs/teaching.md#the-bank-lab
- id: L5-113
  kind: M
  says: "Benchmark test 3: three clients at once on separate machines, statistics per client, compared with the single-client run"
  tests:
    - tests/integration/test_course_scenarios.py::test_3_three_clients_five_hundred_each_are_exactly_1500_slots_on_every_replica
  lab:
    - tests/playbooks/test_virtual_lab.py::test_the_leader_is_killed_and_cut_off
  documents:
    - docs/teaching.md#the-bank-lab
- id: L5-114
  kind: M
  says: "Benchmark test 3: all replicas have decided **exactly 1500 slots** and no command twice (see TR-06)"
  tests:
    - tests/integration/test_course_scenarios.py::test_3_three_clients_five_hundred_each_are_exactly_1500_slots_on_every_replica
  lab:
    - tests/playbooks/test_virtual_lab.py::test_the_leader_is_killed_and_cut_off
  documents:
    - docs/teaching.md#the-bank-lab
- id: L5-115
  kind: M
  says: "The demo runs on three machines, localhost is not enough"
  lab:
    - tests/playbooks/test_virtual_lab.py::test_deploy_serves_and_a_second_run_changes_nothing
    - tests/playbooks/test_virtual_lab.py::test_the_leader_is_killed_and_cut_off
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
    - tests/client/cli/test_kvclient_live.py::test_without_a_leader_the_clients_of_a_dead_node_go_on_elsewhere
  documents:
    - docs/engines.md
- id: EP-02
  kind: M
  says: "Efficient log(s)"
  tests:
    - tests/consensus/epaxos/test_execution.py::test_nothing_is_looked_at_again_while_its_blocker_is_missing
    - tests/consensus/epaxos/test_conflicts.py::test_the_index_against_brute_force
  documents:
    - docs/engines.md
- id: EP-03
  kind: M
  says: "Correctly synchronised log maintenance"
  tests:
    - tests/consensus/epaxos/test_replica.py::test_random_histories
    - tests/lab/simulator/test_swarm.py::test_a_small_swarm_of_each_world_is_clean
- id: EP-04
  kind: M
  says: "Communication efficiency: thriftiness (send only to as many replicas as the quorum needs)"
  tests:
    - tests/consensus/epaxos/test_replica.py::test_thrifty_sends_to_the_next_replicas_only_and_tells_all
    - tests/consensus/epaxos/test_replica.py::test_a_replica_whose_connection_is_closed_is_not_asked
    - tests/consensus/epaxos/test_replica.py::test_a_chosen_replica_that_is_silent_costs_one_time_out
    - "tests/lab/simulator/test_swarm.py::test_scenario[59 thrifty-peer-down*"
- id: EP-05
  kind: M
  says: "Communication efficiency: batching"
  tests:
    - tests/consensus/epaxos/test_proposal_queue.py::test_open_instances_are_bounded_and_batches_grow
    - tests/consensus/epaxos/test_conflicts.py::test_a_batch_interferes_if_any_part_does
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
    - "tests/lab/simulator/test_swarm.py::test_scenario[59 crash-elsewhere*"
    - "tests/lab/simulator/test_swarm.py::test_scenario[59 power-cut-elsewhere*"
    - "tests/lab/simulator/test_swarm.py::test_scenario[55 *"
    - "tests/lab/simulator/test_swarm.py::test_scenario[56 *"
    - "tests/lab/simulator/test_swarm.py::test_scenario[60 *"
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
    - tests/protocol/test_message_encoding.py::test_message_has_these_bytes_and_is_read_from_them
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
    - tests/integration/test_cluster.py::test_a_detached_cluster_runs_by_itself_until_it_is_taken_down
- id: EP-15
  kind: M
  says: "Stop them all in one go"
  tests:
    - tests/integration/test_cluster.py::test_a_detached_cluster_runs_by_itself_until_it_is_taken_down
    - tests/integration/test_cluster.py::test_what_is_not_ours_is_left_alone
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
    - tests/transport/test_transport.py::test_two_nodes_find_each_other_and_talk
  documents:
    - docs/wire.md
- id: EP-18
  kind: M
  says: "Client mode: all requests to the first replica of the configuration"
  tests:
    - tests/client/cli/test_kvclient_live.py::test_without_a_leader_all_requests_go_to_the_first_node
  documents:
    - docs/applications.md
- id: EP-19
  kind: M
  says: "Client mode: round-robin over all replicas"
  tests:
    - tests/client/cli/test_kvclient_live.py::test_without_a_leader_one_client_serves_itself_at_all_nodes_in_turns
    - tests/client/test_node_selection.py
  documents:
    - docs/applications.md
- id: EP-20
  kind: M
  says: "Many client proposals may be outstanding at once"
  tests:
    - tests/client/cli/test_kvclient_live.py::test_without_a_leader_the_clients_of_a_dead_node_go_on_elsewhere
    - tests/client/cli/test_kvclient_live.py::test_many_outstanding_requests_with_large_values
- id: EP-21
  kind: M
  says: "The reply must reach exactly the request that caused it, whatever order commits happen in"
  tests:
    - tests/client/cli/test_kvclient_live.py::test_without_a_leader_the_clients_of_a_dead_node_go_on_elsewhere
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
    - tests/client/cli/test_kvclient_live.py::test_a_bench_whose_leader_dies_is_linearizable
    - tests/client/cli/test_kvclient_live.py::test_without_a_leader_one_client_serves_itself_at_all_nodes_in_turns
- id: EP-25
  kind: M
  says: "Five-replica architecture is the reference; the code must take N"
  tests:
    - tests/consensus/epaxos/test_execution.py::test_quorum_sizes_are_those_of_rule_58
    - tests/consensus/epaxos/test_replica.py::test_random_histories
    - tests/lab/experiments/test_epaxos_examples.py
- id: EP-26
  kind: M
  says: "A propose handler for client calls"
  tests:
    - tests/consensus/epaxos/test_replica.py::test_without_conflicts_one_round_trip_commits_everywhere
- id: EP-27
  kind: M
  says: "A dispatch handler for peer streams"
  tests:
    - tests/server/peers/test_manager.py::test_every_kind_of_message_passes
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
    - tests/server/peers/test_link.py::test_messages_go_out_in_order_in_one_write_per_turn
- id: EP-30
  kind: M
  says: "Every replica dials every other one"
  tests:
    - tests/transport/test_transport.py::test_two_nodes_find_each_other_and_talk
- id: EP-31
  kind: M
  says: "Of the four streams per pair only two carry data: to a peer over the stream we dialled, from a peer over the one it dialled"
  tests:
    - tests/server/peers/test_link.py::test_nothing_may_come_back_on_a_stream_that_we_dialled
  documents:
    - docs/wire.md
- id: EP-32
  kind: M
  says: "Proposal → wrapped in a container record → queue"
  tests:
    - tests/consensus/epaxos/test_replica.py::test_without_conflicts_one_round_trip_commits_everywhere
- id: EP-33
  kind: M
  says: "Handling it sends pre-accept requests"
  tests:
    - tests/lab/experiments/test_epaxos_examples.py::test_two_conflicting_writes_on_the_fast_path
  documents:
    - docs/teaching.md
- id: EP-34
  kind: M
  says: "Peers answer with pre-accept replies"
  tests:
    - tests/lab/experiments/test_epaxos_examples.py::test_two_conflicting_writes_on_the_fast_path
  documents:
    - docs/teaching.md
- id: EP-35
  kind: M
  says: "On a quorum of replies: commit requests to **all other** replicas and a reply to the right client"
  tests:
    - tests/lab/experiments/test_epaxos_examples.py::test_two_conflicting_writes_on_the_fast_path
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
    - tests/integration/test_cluster.py::test_metrics_are_printed_and_searched
    - tests/monitoring/test_contract.py
  documents:
    - docs/metrics.md
- id: EP-39
  kind: M
  says: "(protocol) fast path: fast quorum with identical attributes commits in one round trip"
  tests:
    - tests/lab/experiments/test_epaxos_examples.py::test_two_conflicting_writes_on_the_fast_path
  documents:
    - docs/teaching.md
- id: EP-40
  kind: M
  says: "(protocol) slow path: accept phase with a majority when attributes differ"
  tests:
    - tests/lab/experiments/test_epaxos_examples.py::test_the_same_with_paused_commits_on_the_slow_path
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
    - "tests/lab/simulator/test_swarm.py::test_scenario[63 *"
- id: EP-43
  kind: M
  says: "(protocol) reply on commit for writes that return nothing, reply on execution for reads"
  tests:
    - tests/lab/experiments/test_epaxos_examples.py::test_a_read_waits_for_the_write_whose_commit_is_paused
  documents:
    - docs/engines.md
- id: EP-44
  kind: M
  says: "(protocol) keep the ballot at which a value was accepted apart from the highest ballot seen (published safety bug, LS-04)"
  tests:
    - tests/consensus/epaxos/test_recovery.py::test_an_old_vote_does_not_win_because_its_voter_has_joined_a_newer_ballot
    - tests/consensus/epaxos/test_recovery.py::test_with_one_ballot_variable_the_counter_example_decides_twice
    - "tests/lab/simulator/test_swarm.py::test_scenario[57 *"
- id: EP-45
  kind: M
  says: "(protocol) explicit prepare / recovery of another replica's instance, no-op when nothing was seen"
  tests:
    - tests/consensus/epaxos/test_recovery.py
    - "tests/lab/simulator/test_swarm.py::test_scenario[55 *"
    - "tests/lab/simulator/test_swarm.py::test_scenario[56 *"
    - "tests/lab/simulator/test_swarm.py::test_scenario[60 *"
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
    - tests/integration/test_chat.py::test_experiments_of_the_text
- id: CH-04
  kind: M
  says: "`-c`: configuration file name"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_options_of_the_chats_text_are_understood
    - tests/test_doc_examples.py::test_what_a_page_says_works_as_typed[docs/teaching*
- id: CH-05
  kind: M
  says: "`-loss`: message-loss ratio, applied to all replicas **and clients** as if by the network"
  tests:
    - tests/integration/test_chat.py::test_experiments_of_the_text
    - tests/server/clients/test_subscriptions.py::test_a_client_that_moves_between_replicas_gets_each_message_once_and_in_order
- id: CH-06
  kind: M
  says: "`-timeout`: message timeout setting"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_options_of_the_chats_text_are_understood
    - tests/integration/test_chat.py::test_experiments_of_the_text
- id: CH-07
  kind: M
  says: "Server 0 becomes master at first by itself"
  tests:
    - tests/integration/test_chat.py::test_experiments_of_the_text
- id: CH-08
  kind: M
  says: "The master supports several proposals in parallel"
  tests:
    - tests/integration/test_chat.py::test_experiments_of_the_text
- id: CH-09
  kind: M
  says: "A replica notices the master's death by missing heartbeat answers"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_66_the_failure_detector_suspects_restores_and_lengthens_its_delay
    - tests/lab/simulator/test_swarm.py::test_scenario[41 event-loop-stall*
- id: CH-10
  kind: C
  says: "Start order: master first, otherwise replicas start a view change; we should lift this restriction and keep a test that any order works"
  tests:
    - tests/integration/test_chat.py::test_servers_start_in_any_order
- id: CH-11
  kind: M
  says: "Server option `-c`"
  tests:
    - tests/test_doc_examples.py::test_what_a_page_says_works_as_typed[docs/teaching*
- id: CH-12
  kind: M
  says: "Server option `-uid`"
  tests:
    - tests/test_doc_examples.py::test_what_a_page_says_works_as_typed[docs/teaching*
- id: CH-13
  kind: M
  says: "Server option `-skip_slots 1,2,3,4`: the initial master leaves these slots out; accepted on server 0 only"
  tests:
    - tests/server/test_service_address.py::test_only_the_initial_leader_of_multi_paxos_may_skip_slots
    - tests/server/test_service_address.py::test_a_proposer_leaves_slots_out_until_it_is_deposed
    - tests/integration/test_chat.py::test_experiments_of_the_text
- id: CH-14
  kind: M
  says: "State transfer logic is separate from the server so that persistence and crash recovery can be added"
  documents:
    - docs/architecture.md
- id: CH-15
  kind: M
  says: "Crash recovery is designed for but not implemented in the text; the user's crash tests require it"
  tests:
    - tests/integration/test_cluster.py::test_everything_survives_the_death_of_all
    - "tests/lab/simulator/test_swarm.py::test_scenario[42 power-cut-all*"
- id: CH-16
  kind: M
  says: "A client sends messages continuously, one after another"
  tests:
    - tests/integration/test_chat.py::test_experiments_of_the_text
- id: CH-17
  kind: M
  says: "Each message has a random unique id"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_a_message_gets_a_random_unique_id
    - tests/apps/test_chat.py::test_a_message_that_is_sent_again_under_another_session_stands_once
- id: CH-18
  kind: M
  says: "Message body random or typed by hand, chosen by `-manual`"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_random_bodies_are_the_same_for_the_same_seed_but_ids_are_not
    - tests/integration/test_chat.py::test_the_screen_shows_what_others_say_while_one_types
- id: CH-19
  kind: M
  says: "Client option `-c`"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_options_of_the_chats_text_are_understood
    - tests/test_doc_examples.py::test_what_a_page_says_works_as_typed[docs/teaching*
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
    - tests/integration/test_chat.py::test_experiments_of_the_text
    - tests/test_doc_examples.py::test_what_a_page_says_works_as_typed[docs/teaching*
- id: CH-23
  kind: M
  says: "All-in-one options: `-f`, `-c`, `-skip_slots`, `-client_n`, `-loss`, `-timeout`"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_options_of_the_chats_text_are_understood
    - tests/test_doc_examples.py::test_what_a_page_says_works_as_typed[docs/teaching*
- id: CH-24
  kind: M
  says: "Every option has a working default; `-h` explains all"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_help_explains_every_command
- id: CH-25
  kind: M
  says: "Manual mode: generate configuration, share the same file between machines, start servers, start clients"
  tests:
    - tests/test_doc_examples.py::test_what_a_page_says_works_as_typed[docs/teaching*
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
    - tests/integration/test_chat.py::test_experiments_of_the_text
- id: CH-28
  kind: M
  says: "Test 1, normal operation: the last log lines of all replicas agree for any f and any number of clients"
  tests:
    - tests/integration/test_chat.py::test_experiments_of_the_text
- id: CH-29
  kind: M
  says: "Test 2, primary dies: view change, another primary, traffic goes on, logs consistent"
  tests:
    - tests/integration/test_chat.py::test_experiments_of_the_text
- id: CH-30
  kind: M
  says: "Test 3, primary dies f times: f view changes"
  tests:
    - tests/integration/test_chat.py::test_experiments_of_the_text
- id: CH-31
  kind: M
  says: "Test 4, skipped slot: after the primary dies the new primary sees the empty slot everywhere, proposes a no-op, every log has it"
  tests:
    - tests/integration/test_chat.py::test_experiments_of_the_text
- id: CH-32
  kind: M
  says: "Test 5, message loss with small p: the system stays live"
  tests:
    - tests/integration/test_chat.py::test_experiments_of_the_text
    - tests/lab/simulator/test_swarm.py::test_scenario[19 loss-20*
- id: CH-33
  kind: M
  says: "Readable per-process logs"
  tests:
    - tests/integration/test_chat.py::test_experiments_of_the_text
  documents:
    - docs/teaching.md
- id: CH-34
  kind: M
  says: "Script-mode logs must let one kill a chosen server"
  tests:
    - tests/integration/test_chat.py::test_experiments_of_the_text

# Auction A text: passive replication

- id: AU-01
  kind: M
  says: "Simple auction system resilient to at least one node failure"
  tests:
    - tests/integration/test_auction.py::test_the_twelve_steps
    - tests/integration/test_auction.py::test_no_acknowledged_bid_is_lost_when_the_primary_is_killed
- id: AU-02
  kind: M
  says: "Passive replication: all requests handled by the leader, any number of backups hold copies"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_nothing_is_committed_before_every_backup_has_it
    - tests/consensus/primary_backup/test_replica.py::test_the_primary_waits_for_its_own_disk_too
  documents:
    - docs/engines.md
- id: AU-03
  kind: M
  says: "The client needs no knowledge of the server system"
  tests:
    - tests/integration/test_chat.py::test_a_listener_misses_nothing_when_the_leader_dies
    - tests/test_doc_examples.py::test_what_a_page_says_works_as_typed[docs/teaching*
- id: AU-04
  kind: M
  says: "The service is always found at one particular client port (5000); on leader death another replica listens there with consistent state"
  tests:
    - tests/integration/test_chat.py::test_a_listener_misses_nothing_when_the_leader_dies
    - tests/server/test_service_address.py
    - tests/test_doc_examples.py::test_what_a_page_says_works_as_typed[docs/teaching*
- id: AU-05
  kind: M
  says: "Leader also serves replicas on a server port (5400) which they dial"
  documents:
    - docs/wire.md
- id: AU-06
  kind: M
  says: "1 leader, n ≥ 1 replicas over bidirectional streams, n ≥ 1 clients over calls"
  tests:
    - tests/integration/test_auction.py::test_the_twelve_steps
- id: AU-07
  kind: M
  says: "Client dials the service, reads bids from standard input, sends them"
  tests:
    - tests/integration/test_auction.py::test_on_the_screen_an_integer_is_a_bid_and_anything_else_asks
- id: AU-08
  kind: M
  says: "Client: an integer is a bid; any other input asks for the result"
  tests:
    - tests/integration/test_auction.py::test_on_the_screen_an_integer_is_a_bid_and_anything_else_asks
- id: AU-09
  kind: M
  says: "Client option `-id`"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_options_of_the_auctions_text_are_understood
    - tests/test_doc_examples.py::test_what_a_page_says_works_as_typed[docs/teaching*
- id: AU-10
  kind: M
  says: "Server option `-port`; the first (5400) starts as leader, later ones in ascending order as replicas"
  tests:
    - tests/test_doc_examples.py::test_what_a_page_says_works_as_typed[docs/teaching*
- id: AU-11
  kind: M
  says: "Leader keeps a map of connected replicas"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_status_tells_the_view_and_how_far_the_backups_are
- id: AU-12
  kind: M
  says: "Leader keeps highest bid and highest bidder"
  tests:
    - tests/apps/test_auction.py::test_a_bid_succeeds_exactly_when_it_is_above_the_highest
- id: AU-13
  kind: M
  says: "Leader keeps a flag whether an auction is live"
  tests:
    - tests/apps/test_auction.py::test_no_bid_counts_from_the_deadline_on_and_the_status_is_served_after_it
- id: AU-14
  kind: M
  says: "Leader keeps an ordered leader queue of successor ids"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_the_lowest_id_begins_and_the_others_queue_up
- id: AU-15
  kind: M
  says: "Every state change is broadcast to all replicas"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_nothing_is_committed_before_every_backup_has_it
    - tests/consensus/primary_backup/test_replica.py::test_the_primary_waits_for_its_own_disk_too
  documents:
    - docs/engines.md
- id: AU-16
  kind: M
  says: "A joining replica triggers a state broadcast (so it starts complete)"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_a_node_that_returns_has_everything_before_it_is_in_the_view
    - tests/consensus/primary_backup/test_replica.py::test_while_a_node_joins_nothing_is_committed_that_it_lacks
- id: AU-17
  kind: M
  says: "Replicas replace their state with the broadcast one"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_a_node_that_returns_has_everything_before_it_is_in_the_view
    - tests/consensus/primary_backup/test_replica.py::test_while_a_node_joins_nothing_is_committed_that_it_lacks
- id: AU-18
  kind: M
  says: "Leader failure is noticed by the broken stream"
  tests:
    - tests/integration/test_primary_backup.py::test_a_killed_primary_is_succeeded_by_the_head_of_its_queue_and_comes_back_at_the_end
- id: AU-19
  kind: M
  says: "All replicas look at the head of the leader queue; the one with that id becomes leader"
  tests:
    - tests/consensus/primary_backup/test_no_partitions.py::test_a_head_that_dies_is_passed_over
    - tests/integration/test_primary_backup.py::test_a_killed_primary_is_succeeded_by_the_head_of_its_queue_and_comes_back_at_the_end
- id: AU-20
  kind: M
  says: "The new leader removes itself from the queue"
  tests:
    - tests/consensus/primary_backup/test_no_partitions.py::test_a_head_that_dies_is_passed_over
    - tests/integration/test_primary_backup.py::test_a_killed_primary_is_succeeded_by_the_head_of_its_queue_and_comes_back_at_the_end
- id: AU-21
  kind: M
  says: "The new leader serves clients and the remaining replicas"
  tests:
    - tests/integration/test_auction.py::test_the_twelve_steps
    - tests/integration/test_auction.py::test_no_acknowledged_bid_is_lost_when_the_primary_is_killed
- id: AU-22
  kind: M
  says: "Replica failure: leader removes it from the map and the queue, tells the others, goes on"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_a_dead_backup_is_waited_for_until_a_majority_has_agreed_to_go_on_without_it
    - tests/integration/test_primary_backup.py::test_a_killed_backup_holds_nothing_up_for_long
- id: AU-23
  kind: C
  says: "Claim: linearizable; an event is one complete call with its answer (success, fail, exception)"
  tests:
    - tests/apps/test_chat_auction_models.py
    - tests/integration/test_auction.py::test_no_acknowledged_bid_is_lost_when_the_primary_is_killed
- id: AU-24
  kind: C
  says: "A bid is acknowledged only after all replicas have acknowledged the new state (blocks on a dead replica; see TR-08)"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_nothing_is_committed_before_every_backup_has_it
    - tests/consensus/primary_backup/test_replica.py::test_a_backup_whose_disk_hangs_is_not_waited_for
  documents:
    - docs/engines.md
- id: AU-25
  kind: C
  says: "Two equal bids at once: exactly one succeeds, the other gets a fail"
  tests:
    - tests/apps/test_auction.py::test_of_two_equal_bids_exactly_one_succeeds
    - tests/apps/test_chat_auction_models.py::test_true_histories_pass
    - tests/apps/test_chat_auction_models.py::test_false_histories_do_not
- id: AU-26
  kind: M
  says: "A bid not above the highest fails"
  tests:
    - tests/apps/test_auction.py::test_a_bid_succeeds_exactly_when_it_is_above_the_highest
- id: AU-27
  kind: C
  says: "Any crash of a client or server is handled"
  tests:
    - tests/integration/test_auction.py::test_no_acknowledged_bid_is_lost_when_the_primary_is_killed
    - tests/integration/test_auction.py::test_on_the_screen_an_integer_is_a_bid_and_anything_else_asks
- id: AU-28
  kind: M
  says: "Outcomes of a bid: success, fail, exception"
  tests:
    - tests/apps/test_auction.py::test_what_is_no_bid_is_an_exception
    - tests/apps/test_auction.py::test_a_bid_in_no_auction_is_an_exception
- id: AU-29
  kind: M
  says: "Result returns the highest bidder while live and the winner when closed"
  tests:
    - tests/apps/test_auction.py::test_no_bid_counts_from_the_deadline_on_and_the_status_is_served_after_it
    - tests/client/cli/test_chat_auction_clients.py::test_a_status_tells_all_that_the_texts_ask_for
- id: AU-30
  kind: M
  says: "An auction is started and closed by the server, also by a new leader after failover"
  tests:
    - tests/apps/test_auction.py::test_the_leader_is_told_what_is_due_and_closing_twice_closes_once
    - tests/replica/test_proposer_time.py
    - tests/integration/test_auction.py::test_no_acknowledged_bid_is_lost_when_the_primary_is_killed
- id: AU-31
  kind: M
  says: "The twelve-step scenario (start, bid, result, crash, lower bid fails on new leader, close, winner) as a log"
  tests:
    - tests/integration/test_auction.py::test_the_twelve_steps
- id: AU-32
  kind: M
  says: "Architecture diagram and correctness argument"
  documents:
    - docs/architecture.md
    - docs/applications.md#is-it-linearizable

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
    - tests/integration/test_auction.py::test_no_acknowledged_bid_is_lost_when_the_primary_is_killed
    - tests/test_doc_examples.py::test_what_a_page_says_works_as_typed[docs/teaching*
- id: AV-03
  kind: M
  says: "Servers started with the same command; if one runs already, further ones become standbys"
  tests:
    - tests/test_doc_examples.py::test_what_a_page_says_works_as_typed[docs/teaching*
    - tests/server/test_service_address.py
- id: AV-04
  kind: M
  says: "Several standbys can wait at once"
  tests:
    - tests/test_doc_examples.py::test_what_a_page_says_works_as_typed[docs/teaching*
- id: AV-05
  kind: M
  says: "Standbys follow remaining time and highest bid from the primary"
  tests:
    - tests/apps/test_auction.py::test_replicas_agree_and_a_snapshot_carries_everything
    - tests/integration/test_auction.py::test_no_acknowledged_bid_is_lost_when_the_primary_is_killed
- id: AV-06
  kind: M
  says: "Client calls: bid and result (status)"
  tests:
    - tests/integration/test_auction.py::test_the_twelve_steps
- id: AV-07
  kind: M
  says: "A client knows from the status whether it won"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_a_status_tells_all_that_the_texts_ask_for
    - tests/apps/test_auction.py::test_of_two_equal_bids_exactly_one_succeeds
- id: AV-08
  kind: M
  says: "A bid waits for an acknowledgement that is success or failure"
  tests:
    - tests/integration/test_auction.py::test_the_twelve_steps
- id: AV-09
  kind: M
  says: "Success iff the bid is higher than the highest bid"
  tests:
    - tests/apps/test_auction.py::test_a_bid_succeeds_exactly_when_it_is_above_the_highest
- id: AV-10
  kind: M
  says: "Server-side delay of 100 ms for every bid; the outcome is unknown to the client meanwhile"
  tests:
    - tests/server/clients/test_subscriptions.py::test_delayed_answers_leave_in_order_after_the_delay
    - tests/integration/test_auction.py::test_no_acknowledged_bid_is_lost_when_the_primary_is_killed
- id: AV-11
  kind: C
  says: "After success the client must ask for status to know whether it still leads"
  documents:
    - docs/applications.md
- id: AV-12
  kind: M
  says: "An auction runs 45 seconds"
  tests:
    - tests/apps/test_auction.py::test_no_bid_counts_from_the_deadline_on_and_the_status_is_served_after_it
    - tests/client/cli/test_chat_auction_clients.py::test_words_become_operations_of_auctions
- id: AV-13
  kind: M
  says: "The highest bid starts at 0"
  tests:
    - tests/apps/test_auction.py::test_an_auction_begins_with_0_and_its_start_time_is_in_every_status
- id: AV-14
  kind: M
  says: "The start time (Unix timestamp) is part of every status"
  tests:
    - tests/apps/test_auction.py::test_an_auction_begins_with_0_and_its_start_time_is_in_every_status
- id: AV-15
  kind: M
  says: "Server listens on port 8000 while the auction runs"
  tests:
    - tests/server/test_service_address.py::test_whoever_leads_listens_at_the_service_address
    - tests/test_doc_examples.py::test_what_a_page_says_works_as_typed[docs/teaching*
- id: AV-16
  kind: M
  says: "After the end the server stays open for status requests"
  tests:
    - tests/apps/test_auction.py::test_no_bid_counts_from_the_deadline_on_and_the_status_is_served_after_it
    - tests/test_doc_examples.py::test_what_a_page_says_works_as_typed[docs/teaching*
- id: AV-17
  kind: M
  says: "Status tells highest bid and running or finished"
  tests:
    - tests/client/cli/test_chat_auction_clients.py::test_a_status_tells_all_that_the_texts_ask_for
- id: AV-18
  kind: M
  says: "Standby polls status every 10 ms"
  documents:
    - docs/teaching.md
- id: AV-19
  kind: C
  says: "Standby state must be fresher than what clients have been told"
  tests:
    - tests/integration/test_auction.py::test_no_acknowledged_bid_is_lost_when_the_primary_is_killed
- id: AV-20
  kind: M
  says: "If the poll fails the standby tries to listen on the port; success makes it primary"
  tests:
    - tests/server/test_service_address.py::test_whoever_leads_listens_at_the_service_address
    - tests/integration/test_chat.py::test_a_listener_misses_nothing_when_the_leader_dies
- id: AV-21
  kind: M
  says: "If the port is taken it goes back to standby"
  tests:
    - tests/server/test_service_address.py::test_a_standby_that_finds_the_port_taken_tries_again
- id: AV-22
  kind: M
  says: "The new primary continues with the replicated start time and highest bid (the auction does not restart)"
  tests:
    - tests/integration/test_auction.py::test_no_acknowledged_bid_is_lost_when_the_primary_is_killed
    - tests/apps/test_chat_auction_models.py::test_false_histories_do_not
- id: AV-23
  kind: C
  says: "An acknowledged bid survives the crash"
  tests:
    - tests/integration/test_auction.py::test_no_acknowledged_bid_is_lost_when_the_primary_is_killed
    - tests/client/cli/test_chat_auction_clients.py::test_the_report_finds_lost_bids_and_false_winners
- id: AV-24
  kind: C
  says: "A bid without acknowledgement may or may not count; trying it again on the new primary must be consistent for the client"
  tests:
    - tests/apps/test_auction.py::test_a_repeated_bid_gets_its_first_answer_not_too_low
- id: AV-25
  kind: C
  says: "Acquiring the port is treated as acquiring a lock with a timeout; over the internet a load balancer would be needed"
  documents:
    - docs/operations.md#how-clients-find-the-leader
- id: AV-26
  kind: N
  says: "Crash faults only, no Byzantine tolerance"
  documents:
    - docs/guarantees.md
- id: AV-27
  kind: C
  says: "One living server completes the auction (stronger than a majority; only true without partitions, TR-10)"
  documents:
    - docs/teaching.md#what-is-different
- id: AV-28
  kind: M
  says: "Log of a run explained (\"explain…\" is left empty in the text)"
  documents:
    - docs/applications.md#a-run-explained
- id: AV-29
  kind: M
  says: "State precisely whether it is linearizable or sequentially consistent, with the definition (left empty in the text)"
  documents:
    - docs/applications.md#is-it-linearizable
- id: AV-30
  kind: M
  says: "Argue correctness without and with failures (left empty in the text)"
  documents:
    - docs/applications.md#is-it-linearizable

# Traps and contradictions: decisions needed before coding

- id: TR-01
  kind: M
  says: "Lab 5: Prepare.slot is \"the slot *after* the highest decided one\" in one place and \"the slot id *for* the highest decided slot\" in another (skeleton sends adu) → send adu+1; acceptor reports ≥ slot; proposer drops ≤ adu. Test that both encodings are safe"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_50_and_51_adu_stands_in_the_next_prepare
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_what_phase_1_binds
  documents:
    - docs/teaching.md#what-is-different
- id: TR-02
  kind: M
  says: "Lab 5: \"lower than adu\" versus figure 9 where slot = adu is dropped → drop ≤ adu"
  tests:
    - tests/consensus/multipaxos/test_roles.py::test_l5_50_and_51_adu_stands_in_the_next_prepare
    - tests/consensus/multipaxos/test_roles.py::test_l5_28_to_36_what_phase_1_binds
  documents:
    - docs/teaching.md#what-is-different
- id: TR-03
  kind: M
  says: "Lab 5: Response is said to carry AccountNum, the struct has it inside the transaction result; \"ClientReq\" is a typo for ClientSeq → one schema, account inside the result"
  tests:
    - tests/protocol/test_message_encoding.py::test_message_has_these_bytes_and_is_read_from_them
  documents:
    - docs/wire.md
- id: TR-04
  kind: M
  says: "Lab 5: redirect when the node knows no leader, or believes in a dead one, is unspecified; naive clients bounce between two nodes → explicit \"no leader, retry after\" answer; hop limit and backoff with jitter in the client"
  tests:
    - tests/replica/test_driver.py::test_without_a_leader_clients_are_told_so
    - tests/client/test_leader_discovery.py::test_nodes_that_redirect_in_circles_are_asked_with_growing_pauses
    - tests/client/test_leader_discovery.py::test_redirects_to_ever_new_addresses_end_the_round
    - tests/lab/simulator/test_swarm.py::test_scenario[24 redirect-loop*
- id: TR-05
  kind: M
  says: "Lab 5 + course: the monarchical detector hands leadership back as soon as a higher id recovers: a rejoin causes a second leader change, a flapping high id causes endless ones (compare LS-12) → keep the lab detector as the default \"lab\" policy, offer \"sticky\" policy as production default; failover test asserts the number of leader changes for each"
  tests:
    - tests/lab/simulator/test_swarm.py::test_scenario[52 rolling-restart*
    - tests/lab/simulator/test_swarm.py::test_scenario[9 returning-loner*
    - tests/integration/test_course_scenarios.py
  documents:
    - docs/decisions.md
- id: TR-06
  kind: M
  says: "Lab 5: \"exactly 1500 slots\" breaks if anything but client commands consumes slots: leader barrier no-ops, session registration, membership or config entries, batches, re-proposed commands after a leader change → `lab` profile: one command per slot, no internal log entries, implicit sessions, reads go through the log; count = adu+1 on a fresh log, or delta between two marks. Outside that profile report commands and slots separately"
  tests:
    - tests/integration/test_course_scenarios.py::test_3_three_clients_five_hundred_each_are_exactly_1500_slots_on_every_replica
  documents:
    - docs/guarantees.md
- id: TR-07
  kind: M
  says: "Auctions: port takeover works on one host only; on three machines the address must move → three interchangeable front doors: same-host port takeover (parity), floating address, client-side endpoint list. Twisted 26.10 lets user code set SO_REUSEADDR/SO_REUSEPORT (release notes, twisted#9101)"
  tests:
    - tests/server/test_service_address.py
    - tests/integration/test_chat.py::test_a_listener_misses_nothing_when_the_leader_dies
    - tests/integration/test_virtual_ip.py
    - tests/test_doc_examples.py::test_what_a_page_says_works_as_typed[docs/teaching*
  documents:
    - docs/operations.md#how-clients-find-the-leader
- id: TR-08
  kind: M
  says: "Auction A: waiting for **all** replicas makes one dead or slow replica stop every bid until it is removed; removal by a wrong suspicion can lose safety → commit on a majority through the consensus log; keep \"ack-all\" as a documented mode with its failure shown in the simulator"
  tests:
    - tests/consensus/primary_backup/test_replica.py::test_nothing_is_committed_before_every_backup_has_it
    - tests/consensus/primary_backup/test_replica.py::test_a_backup_whose_disk_hangs_is_not_waited_for
  documents:
    - docs/engines.md
- id: TR-09
  kind: M
  says: "Auction B: a retried bid that was applied before the crash would be answered \"too low\" by its own effect → per-client sequence numbers in the replicated state, first outcome remembered (exactly-once, SY-14)"
  tests:
    - tests/apps/test_auction.py::test_a_repeated_bid_gets_its_first_answer_not_too_low
- id: TR-10
  kind: M
  says: "Auctions: \"one living server suffices\" and \"leader queue\" both allow two leaders under a partition → fence with the consensus round; document that availability needs a majority; demonstrate the split-brain of the naive design in the simulator as a teaching test"
  tests:
    - tests/consensus/primary_backup/test_no_partitions.py::test_one_living_node_suffices
    - tests/consensus/primary_backup/test_no_partitions.py::test_the_split_two_primaries_answer_and_one_of_them_is_wrong
    - "tests/lab/simulator/test_swarm.py::test_scenario[71 *"
  documents:
    - docs/engines.md
- id: TR-11
  kind: M
  says: "Auction B: end time from local clocks of different nodes → closing is a replicated command carrying the leader's deadline; monotonic clocks for waiting, wall clock only for display (LS-11)"
  tests:
    - tests/apps/test_auction.py::test_what_was_told_of_the_end_stays_true_when_a_leader_with_a_slow_clock_takes_over
    - tests/replica/test_proposer_time.py
  documents:
    - docs/applications.md#time
- id: TR-12
  kind: M
  says: "EPaxos vs Chat vs Lab 5: the texts exclude recovery, the user's crash tests need it → treat recovery as mandatory everywhere"
  tests:
    - tests/lab/simulator/test_swarm.py::test_scenario
    - tests/integration/test_cluster.py::test_everything_survives_the_death_of_all
- id: TR-13
  kind: M
  says: "Lab 5: standard deviation of sample or population? closed-loop clients hide stalls (LS-20) → state \"sample (n−1)\" in the output; report gaps and an open-loop mode besides the lab table"
  tests:
    - tests/client/cli/test_statistics.py
    - tests/client/cli/test_bench.py::test_open_loop_measures_from_the_time_at_which_a_request_was_due
- id: TR-14
  kind: M
  says: "Lab 5: 500 synchronous requests at sub-millisecond RTT end before a crash can be injected → the crash test counts acknowledged commands and kills at command k, not at time t"
  tests:
    - tests/client/cli/test_bench.py::test_commands_run_when_exactly_that_many_requests_are_answered
    - tests/client/cli/test_bankclient_live.py::test_the_leader_dies_at_command_k
  lab:
    - tests/playbooks/test_virtual_lab.py::test_the_leader_is_killed_and_cut_off
- id: TR-15
  kind: M
  says: "Chat: loss is injected at clients too, so a client must retry; with TCP \"loss\" means dropping whole messages above the transport → one fault layer at message level, seeded, same code in simulation and in live nodes"
  tests:
    - tests/lab/simulator/test_network.py::test_message_faults_are_those_of_live_nodes
    - tests/server/peers/test_faults.py
