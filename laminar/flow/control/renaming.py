"""Gives the steps and links of a plan the names that they have in its checkpoint. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import count

from laminar.flow.control.step_graph import Edge, Graph, Key, Node
from laminar.flow.control.step_matching import Matches
from laminar.flow.execution_plan import DEAD_LETTERS, Plan, Stage, late_sink_name
from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.steps import Fold


def next_number(graph: Graph) -> int:
    """A number above all that name a step, a link or the state of a distinct count."""
    numbers = [int(node.key[1].partition("-")[0]) for node in graph]
    numbers += [int(edge.link) for node in graph for edge in node.inputs if edge.link]
    numbers += [number for node in graph for number in node.distinct.values()]
    return max(numbers, default=-1) + 1


def rename(plan: Plan, graph: Graph, matches: Matches, first: int) -> None:
    """``graph`` describes ``plan``. What is new is numbered from ``first`` on."""
    numbers = count(first)
    names = {
        node.key: matches[node.key].key[1] if node.key in matches else str(next(numbers))
        for node in graph
    }
    links: dict[str, tuple[str, int]] = {}
    for node in graph:
        links |= _links(node, matches, numbers)
    for source in plan.sources:
        letters = DEAD_LETTERS + source.name
        source.name = names["source", source.name]
        links[letters] = DEAD_LETTERS + source.name, 0
        names["stage", letters] = names["sink", letters] = DEAD_LETTERS + source.name
    plan.links = [replace(link, name=links[link.name][0]) for link in plan.links]
    for sender in plan.senders:
        sender.outputs = [
            replace(output, name=links[output.name][0], slot=links[output.name][1])
            if output.sink is None
            else replace(output, name=names["sink", output.name])
            for output in sender.outputs
        ]
    for stage in plan.stages:
        key: Key = ("stage", stage.name)
        _number_distinct_counts(stage, matches.get(key), numbers)
        stage.name = names.get(key) or f"to-{stage.outputs[0].name}"  # it only feeds a sink
        stage.inputs = tuple(replace(link, name=links[link.name][0]) for link in stage.inputs)
        stage.late = {
            side: replace(branch, name=late_sink_name(stage.name, side))
            for side, branch in stage.late.items()
        }


def _links(node: Node, matches: Matches, numbers: Iterator[int]) -> dict[str, tuple[str, int]]:
    """The name and slot of each link into ``node``."""
    earlier = list(matches[node.key].inputs) if node.key in matches else []
    links = {}

    def continues(edge: Edge, old: Edge) -> bool:
        origin = matches.get(edge.origin)
        return origin is not None and (origin.key, edge.side) == (old.origin, old.side)

    for exact in (True, False):  # a union can have several links from one step
        for edge in node.inputs:
            if edge.link is None or edge.link in links:
                continue
            olds = (candidate for candidate in earlier if continues(edge, candidate))
            old = next(
                (candidate for candidate in olds if not exact or candidate.traits == edge.traits),
                None,
            )
            if old is not None and old.link is not None:
                earlier.remove(old)
                links[edge.link] = old.link, old.slot
            elif not exact:
                number = next(numbers)
                links[edge.link] = str(number), number
    return links


def _number_distinct_counts(stage: Stage, old: Node | None, numbers: Iterator[int]) -> None:
    fold = stage.operator
    if old is not None and isinstance(fold, Fold) and isinstance(fold.reduction, Aggregates):
        known = old.distinct
        states = tuple(
            known[column] if column in known else next(numbers)
            for column in fold.reduction.distinct
        )
        stage.operator = replace(fold, reduction=replace(fold.reduction, distinct_states=states))
