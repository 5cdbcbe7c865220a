"""Tests of the linearizability checker against known verdicts and a brute-force reference."""

import random
import time

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos_twisted.apps.bank.model import BankModel
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, BankOp, BankResult
from paxos_twisted.checker.configuration import Budget, Task
from paxos_twisted.checker.explain import explain
from paxos_twisted.checker.linearizability import LAZY, WIDER, check_linearizable
from paxos_twisted.checker.search import COMPLETE, Search, SearchLimits
from paxos_twisted.checker.verdict import Outcome, Verdict
from tests.checker.histories import BankHistory, OpMix, Row, brute_force, build_history, generate_history, mutate
from tests.example_counts import scale_examples

SEEDS = st.integers(0, 2**32 - 1)
"""Seeds for generated histories, which involve too many choices for Hypothesis to draw individually."""

OK, VIOLATION, UNKNOWN = Outcome.OK, Outcome.VIOLATION, Outcome.UNKNOWN


def check(history: BankHistory, budget: int = 1_000_000) -> Verdict[BankOp, BankResult]:
    return check_linearizable(BankModel(), history, budget)


CASES: list[tuple[str, Outcome, list[Row]]] = [
    ("empty history", OK, []),
    ("one deposit, then its balance", OK, [("deposit 1 5", "5", 0, 1), ("balance 1", "5", 2, 3)]),
    ("a new account is empty", OK, [("balance 1", "0", 0, 1)]),
    ("balance without a deposit", VIOLATION, [("balance 1", "5", 0, 1)]),
    (
        "stale read: an acknowledged deposit is not seen",
        VIOLATION,
        [("deposit 1 5", "5", 0, 1), ("balance 1", "0", 2, 3)],
    ),
    ("a read that overlaps a deposit may miss it", OK, [("deposit 1 5", "5", 0, 3), ("balance 1", "0", 1, 2)]),
    ("a read that overlaps a deposit may see it", OK, [("deposit 1 5", "5", 0, 3), ("balance 1", "5", 1, 2)]),
    (
        "a deposit stays visible once read, even while in flight",
        VIOLATION,
        [("deposit 1 5", "5", 0, 9), ("balance 1", "5", 1, 2), ("balance 1", "0", 3, 4)],
    ),
    (
        "lost update: two deposits to an empty account both return 5",
        VIOLATION,
        [("deposit 1 5", "5", 0, 3), ("deposit 1 5", "5", 1, 2)],
    ),
    (
        "overlapping deposits take effect in reverse order",
        OK,
        [("deposit 1 5", "12", 0, 2), ("deposit 1 7", "7", 1, 3)],
    ),
    (
        "reorder: sequential deposits take effect in reverse order",
        VIOLATION,
        [("deposit 1 5", "12", 0, 1), ("deposit 1 7", "7", 2, 3)],
    ),
    (
        "double apply: one deposit counts twice",
        VIOLATION,
        [("deposit 1 5", "5", 0, 1), ("balance 1", "10", 2, 3)],
    ),
    (
        "double apply: visible in the reply to a retry",
        VIOLATION,
        [("deposit 1 5", "10", 0, 1)],
    ),
    (
        "an unknown deposit is applied before the timeout",
        OK,
        [("deposit 1 5", "unknown", 0, 1), ("balance 1", "5", 2, 3)],
    ),
    (
        "an unknown deposit is applied late, between two reads",
        OK,
        [("deposit 1 5", "unknown", 0, 1), ("balance 1", "0", 2, 3), ("balance 1", "5", 4, 5)],
    ),
    (
        "an unknown deposit is never applied",
        OK,
        [("deposit 1 5", "unknown", 0, 1), ("balance 1", "0", 2, 3), ("balance 1", "0", 4, 5)],
    ),
    (
        "an unknown deposit cannot be undone",
        VIOLATION,
        [("deposit 1 5", "unknown", 0, 1), ("balance 1", "5", 2, 3), ("balance 1", "0", 4, 5)],
    ),
    (
        "an unknown deposit cannot be applied twice",
        VIOLATION,
        [("deposit 1 5", "unknown", 0, 1), ("balance 1", "5", 2, 3), ("balance 1", "10", 4, 5)],
    ),
    (
        "an unknown deposit cannot be applied before its call",
        VIOLATION,
        [("balance 1", "5", 0, 1), ("deposit 1 5", "unknown", 2, 3)],
    ),
    ("an operation that never completes is unknown", OK, [("deposit 1 5", "open", 0, 0), ("balance 1", "5", 2, 3)]),
    (
        "two of three unknown deposits are applied first",
        OK,
        [
            ("deposit 1 5", "unknown", 0, 1),
            ("deposit 1 7", "open", 0, 1),
            ("deposit 1 11", "unknown", 0, 1),
            ("balance 1", "16", 2, 3),
            ("balance 1", "23", 4, 5),
        ],
    ),
    (
        "no subset of the unknown deposits yields the balance",
        VIOLATION,
        [("deposit 1 5", "unknown", 0, 1), ("deposit 1 7", "unknown", 0, 1), ("balance 1", "13", 2, 3)],
    ),
    (
        "an unknown withdrawal depends on an unknown deposit",
        OK,
        [("withdraw 1 5", "unknown", 0, 1), ("deposit 1 7", "unknown", 0, 1), ("balance 1", "2", 2, 3)],
    ),
    (
        "an unknown withdrawal without funds changes nothing",
        VIOLATION,
        [("deposit 1 3", "3", 0, 1), ("withdraw 1 5", "unknown", 2, 3), ("balance 1", "0", 4, 5)],
    ),
    (
        "an unknown transfer depends on another unknown transfer",
        OK,
        [
            ("deposit 3 5", "5", 0, 1),
            ("transfer 2 1 5", "unknown", 2, 3),
            ("transfer 3 2 5", "unknown", 2, 3),
            ("balance 1", "5", 4, 5),
            ("balance 3", "0", 6, 7),
            ("balance 2", "0", 8, 9),
        ],
    ),
    ("a failed deposit is not seen", OK, [("deposit 1 5", "fail", 0, 1), ("balance 1", "0", 2, 3)]),
    ("a failed deposit was applied", VIOLATION, [("deposit 1 5", "fail", 0, 1), ("balance 1", "5", 2, 3)]),
    (
        "insufficient funds is a valid result",
        OK,
        [("deposit 1 5", "5", 0, 1), ("withdraw 1 7", "rejected 5", 2, 3), ("withdraw 1 5", "0", 4, 5)],
    ),
    (
        "a rejection reports a stale balance",
        VIOLATION,
        [("deposit 1 5", "5", 0, 1), ("withdraw 1 7", "rejected 0", 2, 3)],
    ),
    (
        "a transfer moves money",
        OK,
        [
            ("deposit 1 5", "5", 0, 1),
            ("transfer 1 2 3", "2 3", 2, 3),
            ("balance 2", "3", 4, 5),
            ("balance 1", "2", 4, 5),
        ],
    ),
    (
        "partial transfer: debit without credit",
        VIOLATION,
        [
            ("deposit 1 5", "5", 0, 1),
            ("transfer 1 2 3", "unknown", 2, 3),
            ("balance 1", "2", 4, 5),
            ("balance 2", "0", 6, 7),
        ],
    ),
    (
        "torn transfer: the credit is visible before the debit",
        VIOLATION,
        [
            ("deposit 1 5", "5", 0, 1),
            ("transfer 1 2 3", "2 3", 2, 9),
            ("balance 2", "3", 3, 4),
            ("balance 1", "5", 5, 6),
        ],
    ),
    (
        "two observers disagree about the order of two transfers",
        VIOLATION,
        [
            ("deposit 1 5", "5", 0, 1),
            ("transfer 1 2 1", "4 1", 2, 20),
            ("transfer 1 3 1", "3 1", 2, 20),
            ("balance 3", "1", 3, 4),
            ("balance 2", "0", 5, 6),
        ],
    ),
    (
        "a transfer to the same account changes nothing",
        OK,
        [("deposit 1 5", "5", 0, 1), ("transfer 1 1 5", "5 5", 2, 3), ("balance 1", "5", 4, 5)],
    ),
    (
        "a withdrawal is rejected because of an overlapping transfer",
        OK,
        [
            ("deposit 1 5", "5", 0, 1),
            ("withdraw 1 5", "rejected 0", 2, 5),
            ("transfer 1 2 5", "0 5", 3, 4),
        ],
    ),
]


@pytest.mark.parametrize(
    ("expected", "rows"), [pytest.param(expected, rows, id=name) for name, expected, rows in CASES]
)
def test_handwritten_histories(expected: Outcome, rows: list[Row]) -> None:
    history = build_history(*rows)
    assert brute_force(history) == (expected is OK)
    assert check(history).outcome is expected


class TestExplanation:
    def test_explanation_lists_response_state_and_concurrent_operations(self) -> None:
        history = build_history(
            ("deposit 1 5", "5", 0, 1_000_000),
            ("deposit 1 7", "unknown", 0, 2_000_000),
            ("deposit 1 9", "fail", 0, 2_000_000),
            ("balance 1", "14", 3_000_000, 4_000_000),
        )
        assert explain(check(history), history, BankModel()) == [
            "No linearization explains this response:",
            "    balance 1 -> balance 14 [request 1 of client 3, from 3.000 ms to 4.000 ms]",
            "Most recent operations linearized before it:",
            "    deposit 1 5 -> balance 5 [request 1 of client 0, from 0.000 ms to 1.000 ms]",
            "State at that point:",
            "    account 1 has balance 5",
            "Concurrent operations (no combination of them produces the response):",
            "    deposit 1 7 -> unknown: timeout [request 1 of client 1, from 0.000 ms to 2.000 ms]",
            "Failed operations (reported as not applied):",
            "    deposit 1 9 -> fail: overloaded [request 1 of client 2, from 0.000 ms to 2.000 ms]",
            "The violation does not depend on the rest of the history.",
        ]

    def test_counterexample_omits_irrelevant_accounts(self) -> None:
        history = build_history(
            ("deposit 1 5", "5", 0, 1),
            ("transfer 1 2 1", "4 1", 2, 3),
            ("transfer 2 3 1", "0 1", 4, 9),
            ("transfer 1 3 1", "3 1", 4, 9),
            ("balance 3", "3", 5, 6),
        )
        violation = check(history).violation
        assert violation is not None
        assert violation.keys == (3,)
        assert violation.is_projection

    def test_violation_is_found_across_ambiguous_configurations(self) -> None:
        history = build_history(
            ("deposit 1 9", "9", 0, 1),
            ("transfer 1 2 5", "unknown", 2, 3),
            ("transfer 1 3 5", "unknown", 2, 3),
            ("balance 1", "4", 4, 5),
            ("balance 2", "5", 6, 7),
            ("balance 3", "5", 8, 9),
        )
        verdict = check(history)
        assert verdict.outcome is VIOLATION
        assert verdict.violation is not None
        assert verdict.violation.operation.client == 5

    def test_valid_history_has_no_explanation(self) -> None:
        history = build_history(("balance 1", "0", 0, 1))
        assert explain(check(history), history, BankModel()) == []


class TestBudget:
    def test_exhausted_budget_is_inconclusive(self) -> None:
        history = generate_history(random.Random(1), operations=50, processes=4, mix=OpMix(accounts=2, amount_max=9))
        verdict = check(history, 20)
        assert verdict.outcome is UNKNOWN
        assert verdict.steps <= 20
        assert "higher limit" in explain(verdict, history, BankModel())[-1]

    @pytest.mark.stage("checks")
    def test_intractable_subset_sum_is_inconclusive(self) -> None:
        rng = random.Random(1)
        rows: list[Row] = [(f"deposit 1 {rng.randrange(10_000)}", "open", 0, 0) for _ in range(30)]
        history = build_history(*rows, ("balance 1", "71234", 2, 3))
        verdict = check(history, 400_000)
        assert verdict.outcome is UNKNOWN
        text = "\n".join(explain(verdict, history, BankModel()))
        assert "not all combinations were tried" in text

    def test_step_count_is_deterministic(self) -> None:
        history = generate_history(
            random.Random(5), operations=300, processes=8, unknown=0.1, mix=OpMix(accounts=3, amount_max=9)
        )
        assert check(history) == check(history)


class TestUnknownInitialState:
    """Histories whose accounts can start with any balance."""

    @pytest.mark.parametrize(
        ("expected", "rows"),
        [
            pytest.param(OK, [("balance 1", "5", 0, 1), ("deposit 1 1", "6", 2, 3)], id="first read sets the balance"),
            pytest.param(VIOLATION, [("balance 1", "5", 0, 1), ("balance 1", "6", 2, 3)], id="second read must match"),
            pytest.param(
                OK,
                [("transfer 1 2 5", "2 9", 0, 1), ("balance 1", "2", 2, 3), ("balance 2", "9", 2, 3)],
                id="transfer reveals both balances",
            ),
            pytest.param(
                OK,
                [("transfer 1 2 5", "open", 0, 1), ("balance 2", "0", 2, 3), ("balance 2", "5", 4, 5)],
                id="unobserved account can fund a transfer",
            ),
            pytest.param(
                VIOLATION,
                [("transfer 1 2 5", "open", 0, 1), ("balance 2", "0", 2, 3), ("balance 2", "6", 4, 5)],
                id="transfer credits only its amount",
            ),
            pytest.param(
                VIOLATION,
                [("deposit 1 5", "4", 0, 1)],
                id="balance cannot be below the deposit",
            ),
        ],
    )
    def test_initial_balances_are_inferred(self, expected: Outcome, rows: list[Row]) -> None:
        assert check_linearizable(BankModel(fresh=False), build_history(*rows)).outcome is expected

    @given(SEEDS)
    @settings(max_examples=scale_examples(50))
    def test_suffix_of_valid_history_is_valid(self, seed: int) -> None:
        history = generate_history(
            random.Random(seed), operations=60, processes=4, unknown=0.1, mix=OpMix(accounts=3, amount_max=5)
        )
        cutoff = history.operations[len(history.operations) // 2].call
        tail = BankHistory()
        # Earlier requests that are still in flight can affect the suffix, so include them without responses.
        for operation in history.operations:
            if operation.outcome != "ok" or operation.end is None or operation.end >= cutoff:
                tail.invoke(operation.process, operation.client, operation.seq, operation.op, operation.call)
        for operation in history.operations:
            if operation.result is not None and operation.call >= cutoff:
                assert operation.end is not None
                tail.ok(operation.process, operation.client, operation.seq, operation.result, operation.end)
        assert check_linearizable(BankModel(fresh=False), tail).outcome is OK


SMALL_SHAPES = st.fixed_dictionaries(
    {
        "operations": st.integers(2, 7),
        "processes": st.integers(1, 4),
        "unknown": st.sampled_from([0.0, 0.3, 0.6]),
        "fail": st.sampled_from([0.0, 0.2]),
        "outstanding": st.integers(1, 2),
        "mix": st.builds(
            OpMix,
            accounts=st.integers(1, 3),
            amount_max=st.integers(1, 3),
            kinds=st.sampled_from([(0, 1, 2, 3), (1, 3), (0, 1, 3, 3)]),
        ),
    }
)


@st.composite
def any_row(draw: st.DrawFn, accounts: int) -> Row:
    """Generate an arbitrary operation and outcome, including outcomes that a correct bank cannot produce."""
    account, to, amount = draw(st.integers(1, accounts)), draw(st.integers(1, accounts)), draw(st.integers(1, 2))
    kind = draw(st.sampled_from(["balance", "deposit", "withdraw", "transfer"]))
    text = {"balance": f"balance {account}", "transfer": f"transfer {account} {to} {amount}"}.get(
        kind, f"{kind} {account} {amount}"
    )
    outcomes = ["unknown", "fail", "open"]
    if kind == "transfer":
        outcomes += [f"{balance} {balance_to}" for balance in range(3) for balance_to in range(4)]
    else:
        outcomes += [str(balance) for balance in range(4)]
    if kind in ("withdraw", "transfer"):
        outcomes += [f"rejected {balance}" for balance in range(amount)]
    call = draw(st.integers(0, 9))
    return text, draw(st.sampled_from(outcomes)), call, call + draw(st.integers(1, 9))


class TestAgainstBruteForce:
    @given(st.lists(any_row(2), max_size=4))
    @settings(max_examples=scale_examples(200))
    def test_verdicts_agree_with_unknown_initial_state(self, rows: list[Row]) -> None:
        history = build_history(*rows)
        is_linearizable = any(
            brute_force(history, {1: balance_1, 2: balance_2}) for balance_1 in range(9) for balance_2 in range(9)
        )
        assert check_linearizable(BankModel(fresh=False), history).outcome is (OK if is_linearizable else VIOLATION)

    @given(st.lists(any_row(3), max_size=6))
    @settings(max_examples=scale_examples(300))
    def test_verdicts_agree_on_arbitrary_small_histories(self, rows: list[Row]) -> None:
        history = build_history(*rows)
        assert check(history).outcome is (OK if brute_force(history) else VIOLATION)

    @given(SMALL_SHAPES, SEEDS, st.integers(0, 2))
    @settings(max_examples=scale_examples(300))
    def test_verdicts_agree_on_mutated_histories(self, shape: dict[str, int], seed: int, mutations: int) -> None:
        rng = random.Random(seed)
        history = generate_history(rng, **shape)  # type: ignore[arg-type]
        for _ in range(mutations):
            mutate(rng, history)
        is_linearizable = brute_force(history)
        assert is_linearizable or mutations
        assert check(history).outcome is (OK if is_linearizable else VIOLATION)

    @pytest.mark.parametrize(
        "limits",
        [
            pytest.param(SearchLimits(0, 0, 9, 3), id="minimal limits"),
            pytest.param(SearchLimits(1, 1, 20, 2), id="low limits"),
            pytest.param(LAZY, id="lazy"),
            pytest.param(WIDER, id="wider"),
            pytest.param(COMPLETE, id="complete"),
        ],
    )
    @given(SMALL_SHAPES, SEEDS, st.booleans())
    @settings(max_examples=scale_examples(100))
    def test_search_is_sound_under_all_limits(
        self, limits: SearchLimits, shape: dict[str, int], seed: int, is_mutated: bool
    ) -> None:
        rng = random.Random(seed)
        history = generate_history(rng, **shape)  # type: ignore[arg-type]
        if is_mutated:
            mutate(rng, history)
        tasks = [Task(operation.op, operation.result, i) for i, operation in enumerate(history.operations)]
        dead_end = Search(BankModel(), tasks, Budget(10**6), limits).run(history.events())
        if dead_end is None:
            assert brute_force(history)
        elif not dead_end.pruned:
            assert not brute_force(history)
        else:
            assert limits is not COMPLETE


class TestGeneratedHistories:
    @given(SEEDS, st.integers(1, 8), st.integers(1, 20), st.sampled_from([3, 10_000]))
    @settings(max_examples=scale_examples(60))
    def test_valid_history_with_unknown_outcomes_passes(
        self, seed: int, processes: int, accounts: int, amount_max: int
    ) -> None:
        history = generate_history(
            random.Random(seed),
            operations=120,
            processes=processes,
            unknown=0.05,
            fail=0.05,
            mix=OpMix(accounts=accounts, amount_max=amount_max),
        )
        assert check(history).outcome is OK

    def test_most_mutated_histories_are_violations(self) -> None:
        rng = random.Random(11)
        outcomes = []
        for _ in range(50):
            history = generate_history(
                rng, operations=120, processes=5, unknown=0.05, mix=OpMix(accounts=6, amount_max=1000)
            )
            assert mutate(rng, history)
            outcomes.append(check(history).outcome)
        assert outcomes.count(VIOLATION) >= 45
        assert UNKNOWN not in outcomes

    def test_duplicate_deposit_is_detected_among_unknown_operations(self) -> None:
        rng = random.Random(12)
        history = generate_history(
            rng, operations=400, processes=8, unknown=0.1, mix=OpMix(accounts=20, amount_max=1000)
        )
        time = history.operations[-1].call + 10**6
        history.invoke(90, 90, 1, BankOp(BALANCE, 3), time)
        history.ok(90, 90, 1, BankResult(3, 0), time + 1)
        history.invoke(90, 90, 2, BankOp(DEPOSIT, 3, 1234567), time + 2)
        history.ok(90, 90, 2, BankResult(3, 2 * 1234567), time + 3)
        assert check(history).outcome is VIOLATION

    def test_high_contention_history_passes(self) -> None:
        rng = random.Random(13)
        history = generate_history(
            rng, operations=1500, processes=64, mix=OpMix(accounts=2, amount_max=50, kinds=(DEPOSIT, TRANSFER))
        )
        assert any(operation.op.kind == TRANSFER for operation in history.operations)
        assert check(history).outcome is OK

    def test_ten_thousand_operations_take_about_one_step_each(self) -> None:
        history = generate_history(
            random.Random(7), operations=10_000, processes=16, unknown=0.01, mix=OpMix(accounts=1001, amount_max=10_000)
        )
        start = time.perf_counter()
        verdict = check(history)
        seconds = time.perf_counter() - start
        print(f"10000 operations of 16 processes: {verdict.steps} steps, {seconds:.2f} s")
        assert verdict.outcome is OK
        assert verdict.steps < 15_000
