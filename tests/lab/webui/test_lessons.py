"""Lessons and games: each has a solution, and nobody wins against the engine with all its rules."""

import random
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
import pytest
import yaml

from paxos_twisted_lab.webui.game import Game, Setup
from paxos_twisted_lab.webui.lessons import GAMES, LESSONS, Attempt, Lesson, load
from paxos_twisted_lab.webui.play import GAMES_MAX, part

PAGE = Path(__file__).parents[3] / "docs/teaching.md"
ALL = load([LESSONS, GAMES])


def lesson_in_docs() -> Lesson:
    """The example for teachers."""
    found = re.search(r"```yaml\n(title:.*?)```", PAGE.read_text(), re.DOTALL)
    assert found is not None
    return msgspec.convert(yaml.safe_load(found[1]), Lesson)


@pytest.mark.parametrize(
    "lesson", [pytest.param(lesson, id=name) for name, lesson in (ALL | {"docs": lesson_in_docs()}).items()]
)
def test_a_lesson_can_be_done(lesson: Lesson) -> None:
    attempt = Attempt(lesson)
    for number, task in enumerate(lesson.tasks):
        attempt.help()
        assert attempt.done == number + 1, f"{task.do!r} is not done"


@pytest.mark.parametrize("name", [name for name, lesson in ALL.items() if lesson.rule])
def test_what_wins_without_a_rule_does_no_harm_with_it(name: str) -> None:
    attempt = Attempt(msgspec.structs.replace(ALL[name], rule=""))
    for order in ALL[name].tasks[0].by:
        with suppress(ValueError):  # with the rule, some of these messages are never sent
            attempt.obey(order)
    assert not attempt.game.harm
    assert not attempt.done


def test_a_film_shows_who_is_shut_out_and_who_is_cut_off() -> None:
    disk, backup = Attempt(ALL["08-disk"]), Attempt(ALL["09-backup"])
    disk.help()
    backup.help()
    assert "shut out" in {state.node: state.role for state in disk.film.states}.values()
    assert [hears for *_, hears in backup.film.links] == [False] * 4


def moves(game: Game, rng: random.Random) -> Iterator[str]:
    """Something that a player could do, again and again."""
    while True:
        done = [f"{verb} {number}" for number in game.kept for verb in ("deliver", "deliver", "deliver", "lose")]
        nodes = [f"{verb} {node}" for node in game.cluster.ids for verb in game.can(node) if verb != "wipe"]
        yield rng.choice(done if done and rng.random() < 0.7 else nodes)


@pytest.mark.parametrize("seed", range(10))
def test_nobody_wins_with_all_rules_on(seed: int) -> None:
    game = Game("random", Setup(network=True, asks_again=seed % 2 == 0))
    for _, order in zip(range(40), moves(game, random.Random(seed)), strict=False):
        game.obey(order)
    assert not game.harm


@pytest.mark.parametrize(
    ("line", "told"),
    [
        ("tasks: [{do: Nothing, done: {asked: 1}}]", r"`asked` - at `\$\.tasks"),
        ("cluster: {engine: raft}", "no engine 'raft'; there are multipaxos"),
        ("cluster: {settings: {beta: 1}}", "no setting 'beta'"),
        ("rule: pb-views-assumed", "multipaxos has no rule"),
    ],
)
def test_a_mistake_in_a_lesson_is_told_with_its_place(line: str, told: str, tmp_path: Path) -> None:
    (tmp_path / "mine.yaml").write_text(f"title: Mine\ntext: []\norders: []\n{line}\n")
    with pytest.raises(ValueError, match=rf"mine\.yaml: .*{told}"):
        load([tmp_path])


def test_who_has_rested_longest_makes_room() -> None:
    serve, told = part(ALL), [list[Any]() for _ in range(GAMES_MAX + 1)]
    players = [serve(one.append) for one in told]
    for player in players:
        player.hear({"begin": "01-majority"})
    with pytest.raises(ValueError, match="others have begun newer ones"):
        players[0].hear({"order": "ask leader"})
    players[1].hear({"order": "ask leader"})
    assert [len(one) for one in told[:3]] == [2, 3, 2]
