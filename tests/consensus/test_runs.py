"""Property tests that compare `RunMap` and `RangeSet` with simple per-slot models."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.runs import RangeSet, RunMap

SLOTS = 24

spans = st.tuples(st.integers(0, SLOTS - 1), st.integers(1, 8))
map_steps = st.lists(st.tuples(st.sampled_from(["put", "remove", "drop", "slice", "pop"]), spans), max_size=40)


@given(map_steps)
def test_run_map_matches_dict_model(steps: list[tuple[str, tuple[int, int]]]) -> None:
    runs: RunMap[DecidedRun] = RunMap()
    model: dict[int, int] = {}
    for step_index, (step, (slot, count)) in enumerate(steps):
        body = bytes((step_index + i) % 128 for i in range(count))
        if step == "put":
            runs.put(DecidedRun(slot, count, body))
            model.update({slot + i: body[i] for i in range(count)})
        elif step == "remove":
            runs.remove(slot, slot + count)
            model = {s: v for s, v in model.items() if not slot <= s < slot + count}
        elif step == "drop":
            runs.drop_below(slot)
            model = {s: v for s, v in model.items() if s >= slot}
        elif step == "slice":
            inside = runs.slice(slot, slot + count)
            actual = {run.slot + i: run.body[i] for run in inside for i in range(run.count)}
            assert actual == {s: v for s, v in model.items() if slot <= s < slot + count}
        else:
            run = runs.find(slot)
            assert (run is not None) == (slot in model)
            if run is not None:
                runs.pop(run)
                for covered in range(run.slot, run.slot + run.count):
                    del model[covered]
        assert {run.slot + i: run.body[i] for run in runs for i in range(run.count)} == model
        assert [run.slot for run in runs] == sorted(run.slot for run in runs)
        assert runs.stop == max(model, default=-1) + 1
        assert runs.first == min(model, default=0)
        assert runs.covers(slot, slot + count) == all(s in model for s in range(slot, slot + count))
        gaps = [s for start, stop in runs.gaps(slot, slot + count) for s in range(start, stop)]
        assert gaps == [s for s in range(slot, slot + count) if s not in model]


@given(st.lists(st.tuples(st.booleans(), spans), max_size=40))
def test_range_set_matches_set_model(steps: list[tuple[bool, tuple[int, int]]]) -> None:
    ranges = RangeSet()
    model: set[int] = set()
    for add, (slot, count) in steps:
        covered = set(range(slot, slot + count))
        if add:
            ranges.add(slot, slot + count)
            model |= covered
        else:
            ranges.remove(slot, slot + count)
            model -= covered
        intervals = list(ranges)
        assert [s for start, stop in intervals for s in range(start, stop)] == sorted(model)
        assert all(before[1] < after[0] for before, after in pairwise(intervals))
        assert ranges.last == max(model, default=-1)
        assert bool(ranges) == bool(model)
        assert ranges.overlaps(slot, slot + count) == bool(covered & model)
        assert (slot in ranges) == (slot in model)
        missing = [s for start, stop in ranges.missing(slot, slot + count) for s in range(start, stop)]
        assert missing == sorted(covered - model)
