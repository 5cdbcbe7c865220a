"""Tests of the loading of custom roles and the checks of their handlers."""

import re
from pathlib import Path

import pytest

from paxos_twisted_lab.roles import loader
from paxos_twisted_lab.roles.handler_checks import check_handlers
from paxos_twisted_lab.roles.loader import RoleError, load_roles
from paxos_twisted_lab.user_code.script import read_script
from tests.lab.roles.mistakes import MISTAKES, SOLUTION, VARIANTS, write_roles

pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")


def get_failure(path: Path) -> str:
    (text,) = (verdict.text for verdict in check_handlers(read_script(path)) if not verdict.has_passed)
    return " ".join(text.split())


def test_solution_passes() -> None:
    assert [(verdict.has_passed, verdict.warnings) for verdict in check_handlers(read_script(SOLUTION))] == [
        (True, ())
    ] * 3


@pytest.mark.parametrize("name", MISTAKES)
@pytest.mark.stage("checks")
def test_mistake_is_reported_with_the_rule_that_it_breaks(name: str, tmp_path: Path) -> None:
    correct, wrong, hint = MISTAKES[name]
    pattern = (
        rf"✗ {name.split(maxsplit=1)[0].title()}\.handle_\w+ Given: .+ Input: .+ Expected: .+ Actual: .+ Rule: .*{hint}"
    )
    assert re.match(pattern, get_failure(write_roles(tmp_path, correct, wrong)))


@pytest.mark.parametrize("name", VARIANTS)
@pytest.mark.stage("checks")
def test_harmless_difference_is_only_a_warning(name: str, tmp_path: Path) -> None:
    correct, variant, hint = VARIANTS[name]
    verdicts = list(check_handlers(read_script(write_roles(tmp_path, correct, variant))))
    assert all(verdict.has_passed for verdict in verdicts), verdicts
    warning = next(warning for verdict in verdicts for warning in verdict.warnings)
    assert re.search(f"Convention: .*{hint}", warning)


@pytest.mark.parametrize("name", VARIANTS)
@pytest.mark.long
def test_harmless_difference_hides_no_mistake(name: str, tmp_path: Path) -> None:
    path = write_roles(tmp_path, *VARIANTS[name][:2])
    source = path.read_text()
    for mistake, (correct, wrong, _) in MISTAKES.items():
        if mistake.split()[0] == name.split(maxsplit=1)[0] and source.count(correct) == 1:
            path.write_text(source.replace(correct, wrong))
            assert "Convention" not in get_failure(path), mistake


def test_random_cases_catch_a_constant_node_id(tmp_path: Path) -> None:
    assert "This case is random" in get_failure(write_roles(tmp_path, "Learn(self.node", "Learn(1"))


@pytest.mark.parametrize(
    ("statement", "text"),
    [
        ("accept.round", "AttributeError: "),
        ("print('seen'); raise SystemExit", "SystemExit .* Printed: seen"),
        ("breakpoint()", "RuntimeError: remove this breakpoint"),
        ("while True: pass", "still running"),
        ("import queue; queue.Queue().get()", "still running"),
    ],
)
@pytest.mark.stage("checks")
def test_failure_points_to_its_line(statement: str, text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loader, "HANDLER_TIMEOUT_S", 1)
    path = write_roles(tmp_path, "self.promised = accept.rnd", statement)
    assert re.search(f"roles.py, line 21: {text}", get_failure(path))


@pytest.mark.parametrize(
    ("correct", "wrong", "text"),
    [
        ("class Acceptor:", "class Acceptor(Base):", "roles.py, line 6: NameError"),
        ("class Acceptor:", "class Acceptor", "roles.py, line 6: SyntaxError"),
        ("def handle_accept", "def handle_acept", "did you mean handle_accept"),
        ("def handle_learn", "def count", "Learner has no method handle_learn"),
        ("class Learner:", "class Old: handle_learn = 1\nclass Learner:", "more than one learner: Learner and Old"),
        ("class Learner:", "class Impl: handleLearn = 1\ndef unused():", "did you mean handle_learn"),
        (
            "class Proposer:",
            "import paxos_twisted.consensus.multipaxos as m\nclass Proposer(m.Proposer):\n    prepare = 1",
            "never calls Proposer.prepare",
        ),
        ("class Learner:", "", "handlers of several roles"),
    ],
)
def test_unusable_file_is_rejected(correct: str, wrong: str, text: str, tmp_path: Path) -> None:
    with pytest.raises(RoleError, match=text):
        load_roles(read_script(write_roles(tmp_path, correct, wrong)))


def test_subset_can_be_imported_from_a_neighbor(tmp_path: Path) -> None:
    write_roles(tmp_path, *MISTAKES["acceptor shares its votes"][:2])
    (path := tmp_path / "main.py").write_text("from roles import Acceptor")
    assert len(load_roles(read_script(path))) == 1
    assert "must not share state" in get_failure(path)


@pytest.mark.stage("checks")
def test_helper_classes_and_late_imports_are_allowed(tmp_path: Path) -> None:
    (tmp_path / "late_neighbor.py").touch()
    path = write_roles(tmp_path, "self.promised = accept.rnd", "self.promised = accept.rnd; import late_neighbor")
    path.write_text(f"{path.read_text()}class SlotLearner: pass")
    assert [verdict.has_passed for verdict in check_handlers(read_script(path))] == [True] * 3


def test_constructor_error_cites_no_rule_of_paxos(tmp_path: Path) -> None:
    assert "Rule: Keep the constructor's" in get_failure(write_roles(tmp_path, "node, nodes):", "nodes):"))
