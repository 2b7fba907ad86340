"""Gives the steps and links of a plan the names that they have in its checkpoint. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import count
from typing import NamedTuple

from laminar.flow.control.step_graph import Edge, Graph, Key, Node
from laminar.flow.control.step_matching import Matches
from laminar.flow.execution_plan import DEAD_LETTERS, Branch, Plan, Stage, late_sink_name
from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.steps import Fold


class _NewLink(NamedTuple):
    name: str
    slot: int


def next_number(graph: Graph) -> int:
    """A number above all that name a step, a link or the state of a distinct count."""
    numbers = []
    for node in graph:
        numbers.append(int(node.key[1].partition("-")[0]))
        numbers += [int(edge.link) for edge in node.inputs if edge.link]
        numbers += node.distinct.values()
    return max(numbers, default=-1) + 1


def rename(plan: Plan, graph: Graph, matches: Matches, first: int) -> None:
    """``graph`` describes ``plan``. What is new is numbered from ``first`` on."""
    numbers = count(first)
    names: dict[Key, str] = {}
    for node in graph:
        old = matches.get(node.key)
        names[node.key] = str(next(numbers)) if old is None else old.key[1]
    links: dict[str, _NewLink] = {}
    for node in graph:
        links |= _links(node, matches, numbers)
    for source in plan.sources:
        letters = DEAD_LETTERS + source.name
        source.name = names["source", source.name]
        links[letters] = _NewLink(DEAD_LETTERS + source.name, 0)
        names["stage", letters] = names["sink", letters] = DEAD_LETTERS + source.name

    def renamed(output: Branch) -> Branch:
        if output.sink is not None:
            return replace(output, name=names["sink", output.name])
        return replace(output, name=links[output.name].name, slot=links[output.name].slot)

    plan.links = [replace(link, name=links[link.name].name) for link in plan.links]
    for sender in plan.senders:
        sender.outputs = list(map(renamed, sender.outputs))
    for stage in plan.stages:
        key: Key = ("stage", stage.name)
        _number_distinct_counts(stage, matches.get(key), numbers)
        stage.name = names.get(key) or f"to-{stage.outputs[0].name}"  # it only feeds a sink
        stage.inputs = tuple(replace(link, name=links[link.name].name) for link in stage.inputs)
        for side, branch in stage.late.items():
            stage.late[side] = replace(branch, name=late_sink_name(stage.name, side))


def _links(node: Node, matches: Matches, numbers: Iterator[int]) -> dict[str, _NewLink]:
    """The links into ``node``, by their names in the new plan."""
    earlier = list(matches[node.key].inputs) if node.key in matches else []
    links = {}

    def continues(edge: Edge, old: Edge) -> bool:
        origin = matches.get(edge.origin)
        return origin is not None and (origin.key, edge.side) == (old.origin, old.side)

    for exact in (True, False):  # a union can have several links from one step
        for edge in node.inputs:
            if edge.link is None or edge.link in links:
                continue
            olds = [old for old in earlier if continues(edge, old)]
            if exact:
                olds = [old for old in olds if old.traits == edge.traits]
            if olds and olds[0].link is not None:
                earlier.remove(olds[0])
                links[edge.link] = _NewLink(olds[0].link, olds[0].slot)
            elif not exact:
                number = next(numbers)
                links[edge.link] = _NewLink(str(number), number)
    return links


def _number_distinct_counts(stage: Stage, old: Node | None, numbers: Iterator[int]) -> None:
    fold = stage.operator
    if old is not None and isinstance(fold, Fold) and isinstance(fold.reduction, Aggregates):
        known, columns = old.distinct, fold.reduction.distinct
        states = tuple(known[name] if name in known else next(numbers) for name in columns)
        stage.operator = replace(fold, reduction=replace(fold.reduction, distinct_states=states))
