"""The neighbor graphs that the broadcast workload suggests to nodes. They do not restrict the network."""

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final


def _is_grid_edge(low: int, high: int, count: int) -> bool:
    width = math.ceil(math.sqrt(count))
    return high - low == width or (high - low == 1 and high % width != 0)


def _is_tree_edge(fanout: int, low: int, high: int, _count: int) -> bool:
    return (high - 1) // fanout == low


TOPOLOGIES: Final[dict[str, Callable[[int, int, int], bool]]] = {
    "grid": _is_grid_edge,
    "line": partial(_is_tree_edge, 1),
    "tree": partial(_is_tree_edge, 2),
    "tree2": partial(_is_tree_edge, 2),
    "tree3": partial(_is_tree_edge, 3),
    "tree4": partial(_is_tree_edge, 4),
    "total": lambda _low, _high, _count: True,
}
"""For each topology, a function `(lower_index, higher_index, node_count)` that tests if two nodes are neighbors."""


def build_topology(name: str, nodes: Sequence[str]) -> dict[str, list[str]]:
    """Return the neighbors of each node."""
    is_edge = TOPOLOGIES[name]
    return {
        node: [other for j, other in enumerate(nodes) if i != j and is_edge(min(i, j), max(i, j), len(nodes))]
        for i, node in enumerate(nodes)
    }
