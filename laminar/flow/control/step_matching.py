"""Finds, for each step of a job, the step of its checkpoint that it continues. Pure.

A step is identified by its name; otherwise by what it is and where its rows come from. Among steps
that are equal in that, the functions before them and the sinks after them decide. If those
disagree, the job is refused. Their order decides only if nothing else tells them apart, and the job
is unchanged.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import product
from typing import Final, NamedTuple, TypeAlias

from laminar.flow.control.step_graph import Graph, Key, Node, descendants

Matches: TypeAlias = dict[Key, Node]
"""The earlier step, by the key of the one that continues it."""

NAMING_REMEDY: Final = "give them a name= and resume once without other changes"


class Refusal(Exception):
    """The job cannot resume. The message ends with a remedy."""


@dataclass(frozen=True, slots=True)
class _Evidence:
    upstream: frozenset[str]
    """The traits of the step and of the functions that lead to it."""
    downstream: frozenset[str]
    targets: frozenset[str | None]
    """The targets of the sinks that the step feeds."""


class _Pair(NamedTuple):
    new: Node
    old: Node
    upstream: float
    downstream: float
    """The share of the earlier step's evidence that remains: a step may gain branches."""
    identical: bool

    @property
    def score(self) -> tuple[float, bool]:
        return self.upstream + self.downstream, self.identical

    def contradicts(self, best: _Pair) -> bool:
        """Whether the functions point to one earlier step, and the sinks to another."""
        if self.upstream == 1 > best.upstream:
            return True
        return best.upstream == 1 and self.downstream > best.downstream


def match_steps(before: Graph, now: Graph, *, is_edited: bool = False) -> Matches:
    """Raises :class:`Refusal` if the matches are ambiguous."""
    return _Matcher(before, now, is_edited=is_edited).run()


class _Matcher:
    def __init__(self, before: Graph, now: Graph, *, is_edited: bool) -> None:
        self._before, self._now, self._is_edited = before, now, is_edited
        self._has_traits = any(node.traits for node in before)  # from flow plan 4 on
        self._old = _evidence(before, traits=True)
        self._new = _evidence(now, traits=self._has_traits)
        self._targets = {node.target for node in now if node.key[0] == "sink"}
        self._matches: Matches = {}
        self._taken: set[Key] = set()

    def run(self) -> Matches:
        named = {(node.key[0], node.name): node for node in self._before}
        for node in self._now:
            if node.name and (old := named.get((node.key[0], node.name))):
                self._take(node, old)
        for level in _levels(self._now):
            groups: dict[str, list[Node]] = defaultdict(list)
            for node in level:
                groups[_what(node)].append(node)
            for what, nodes in groups.items():
                self._match(nodes, [old for old in self._before if _what(old) == what])
        return self._matches

    def _match(self, nodes: Sequence[Node], olds: Sequence[Node]) -> None:
        found = (self._pair(new, old, len(olds)) for new, old in product(nodes, olds))
        # The sort is stable, so pairs with equal scores keep their order.
        pairs = sorted(filter(None, found), key=lambda pair: pair.score, reverse=True)
        by_new: dict[Key, list[_Pair]] = defaultdict(list)
        by_old: dict[Key, list[_Pair]] = defaultdict(list)
        for pair in pairs:
            by_new[pair.new.key].append(pair)
            by_old[pair.old.key].append(pair)
        for pair in filter(self._is_open, pairs):
            for_new = list(filter(self._is_open, by_new[pair.new.key]))
            for_old = list(filter(self._is_open, by_old[pair.old.key]))
            self._check(pair, for_new, for_old)
            self._take(pair.new, pair.old)

    def _check(self, best: _Pair, for_new: list[_Pair], for_old: list[_Pair]) -> None:
        """The lists hold the open pairs of each step of ``best``, including itself."""
        olds = [rival.old for rival in for_new if rival.score == best.score]
        new_steps = [rival.new for rival in for_old if rival.score == best.score]
        by_order = len(olds) == len(new_steps) and len({self._old[step.key] for step in olds}) == 1
        # Names are exempt, or a job whose constants differ in each run could never get them.
        if len(olds) > 1 and self._is_edited and not all(step.name for step in new_steps):
            by_order = False
        if not by_order or any(rival.contradicts(best) for rival in (*for_new, *for_old)):
            raise Refusal(
                f"it is ambiguous which step continues {best.old}, because there are several "
                f"like it. Revert the change, {NAMING_REMEDY}"
            )

    def _pair(self, new: Node, old: Node, candidates: int) -> _Pair | None:
        if new.key in self._matches or old.key in self._taken or (new.name and old.name):
            return None
        ours, theirs = self._new[new.key], self._old[old.key]
        upstream = _share(ours.upstream & theirs.upstream, ours.upstream | theirs.upstream)
        downstream = _share(ours.downstream & theirs.downstream, theirs.downstream)
        if new.key[0] == "sink":
            upstream = self._same_inputs(new, old) * (1 + upstream) / 2
            if old.target is not None and old.target in self._targets:
                is_same_target = new.target == old.target
                return _Pair(new, old, upstream, 1, ours == theirs) if is_same_target else None
            return _Pair(new, old, upstream, downstream, ours == theirs) if upstream else None
        if not self._same_inputs(new, old):
            return None
        if new.columns and not new.columns.items() & old.columns.items():
            return None
        elsewhere = None not in ours.targets | theirs.targets and not ours.targets & theirs.targets
        if elsewhere and upstream < 1 and not (new.key[0] == "source" and candidates == 1):
            return None  # other functions and other sinks: another branch
        return _Pair(new, old, upstream, downstream, ours == theirs)

    def _same_inputs(self, new: Node, old: Node) -> bool:
        """Whether each side still has an input that it had."""
        known = {(edge.side, edge.origin) for edge in old.inputs}
        origins = ((edge.side, self._matches.get(edge.origin)) for edge in new.inputs)
        kept = {side for side, origin in origins if origin and (side, origin.key) in known}
        return kept == {edge.side for edge in new.inputs}

    def _is_open(self, pair: _Pair) -> bool:
        return pair.new.key not in self._matches and pair.old.key not in self._taken

    def _take(self, new: Node, old: Node) -> None:
        self._matches[new.key] = old
        self._taken.add(old.key)


def _evidence(graph: Graph, *, traits: bool) -> dict[Key, _Evidence]:
    """Without ``traits``, only the shape of the graph counts."""
    found = {}
    for node, below in descendants(graph):
        upstream = {f"{name} {spec}" for name, spec in node.columns.items()}
        sinks = [step for step in (node, *below.values()) if step.key[0] == "sink"]
        downstream = set()
        for step in below.values():
            for edge in step.inputs:
                if edge.origin == node.key or edge.origin in below:
                    downstream.add(f"{edge.side} {_what(step)}")
        if traits:
            upstream.update(node.traits, *(edge.traits for edge in node.inputs))
            downstream.update(*(sink.traits for sink in sinks))
        targets = frozenset(sink.target if traits else None for sink in sinks)
        found[node.key] = _Evidence(frozenset(upstream), frozenset(downstream), targets)
    return found


def _levels(graph: Graph) -> Iterable[list[Node]]:
    """The steps by their distance from the sources, and then the sinks."""
    depths: dict[Key, int] = {}
    levels: dict[int, list[Node]] = defaultdict(list)
    for node in graph:
        depths[node.key] = 1 + max((depths[edge.origin] for edge in node.inputs), default=0)
        levels[len(graph) + 1 if node.key[0] == "sink" else depths[node.key]].append(node)
    return (levels[depth] for depth in sorted(levels))


def _what(node: Node) -> str:
    return json.dumps(node.what, sort_keys=True)


def _share(part: frozenset[str], whole: frozenset[str]) -> float:
    return len(part) / len(whole) if whole else 1.0
