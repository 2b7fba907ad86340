"""The changes with which a job may resume. Pure.

Invariant: a step that the job keeps continues with its own state, and no result lacks the rows
that the job read earlier, unless the user allows it. Every added or removed step gets a note.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from laminar.checkpoint.in_flight import in_flight_into
from laminar.checkpoint.records import Checkpoint
from laminar.flow.control.step_graph import Graph, Key, Node, descendants
from laminar.flow.control.step_matching import Matches, Refusal
from laminar.flow.execution_plan import Plan, Stage
from laminar.flow.runtime.source_positions import SavedPositions, positions_of
from laminar.flow.steps import Join, Whole

ALLOW_INCOMPLETE_OPTION: Final = "allow_incomplete=True (--allow-incomplete)"

REVERT: Final = "Revert the change"
TWO_RUNS: Final = f"{REVERT}, remove the old in one run and add the new in the next"
NEW_NAME: Final = (
    f"{REVERT}. To replace it with a step that starts empty, resume once with a name= for it and "
    "for the stateful steps after it, and then give them other names and run with "
    f"{ALLOW_INCOMPLETE_OPTION}"
)

_STARTS: Final = {
    "source": "starts at its beginning",
    "stage": "starts empty, with the rows from now on",
    "sink": "gets the rows from now on",
}


def check_changes(before: Graph, now: Graph, matches: Matches, plan: Plan) -> list[str]:
    """Notes on the changes. Raises :class:`Refusal` if a result could be wrong."""
    kept = {old.key for old in matches.values()}
    added = [node for node in now if node.key not in matches]
    removed = [node for node in before if node.key not in kept]
    if added and removed and not all(node.name for node in (*added, *removed)):
        raise _replaced(removed, added)
    if not added:
        for old, below in descendants(before):
            if old.key[0] == "stage" and old.key not in kept and kept & below.keys():
                raise Refusal(f"{old} was removed, but not the steps after it. {REVERT}")
    notes = [f"{node} is new, and {_STARTS[node.key[0]]}" for node in added]
    notes += [f"{node} was removed, with its part of the checkpoint" for node in removed]
    final = _depending_on_watermarks(now, plan)
    for node in now:
        if node.key not in matches:
            continue
        old = matches[node.key]
        if node.what != old.what:
            raise Refusal(f"{old} is now {node}. {REVERT}, give it another name to reset it")
        notes += _check_columns(old, node)
        if node.key in final:
            _check_inputs(old, node, matches)
        if node.key[0] == "sink" and old.target not in (None, node.target):
            notes.append(f"{node} continues {old}")
    return notes


def _replaced(removed: Graph, added: Graph) -> Refusal:
    """Names one removed step, preferably a stateful one, and an added step of the same role."""
    old = next((step for step in removed if step.key[0] == "stage"), removed[0])
    new = next((step for step in added if step.key[0] == old.key[0]), added[0])
    difference = _other_inputs(removed, added) if str(old) == str(new) else ""
    remedy = NEW_NAME if old.key[0] == new.key[0] == "stage" else TWO_RUNS
    return Refusal(f"{old} was replaced by {new}{difference}. {remedy}")


def _other_inputs(removed: Graph, added: Graph) -> str:
    """Why a step does not match one with the same description."""
    old = [str(node) for node in removed if node.key[0] == "source"]
    new = [str(node) for node in added if node.key[0] == "source"]
    if old and new and old != new:
        return f", which reads {' and '.join(new)} instead of {' and '.join(old)}"
    return " with other inputs or functions"


def check_checkpoint(checkpoint: Checkpoint, before: Graph, now: Graph, plan: Plan) -> None:
    """Refuse what this checkpoint happens to rule out. The steps have their final names."""

    def has_rows(state: str) -> bool:
        return any(checkpoint.state.get(state, {}).values())

    old = {node.key: node for node in before}
    new = {node.key: node for node in now}
    final = _depending_on_watermarks(now, plan)
    for stage in SavedPositions(plan, checkpoint.positions).reopened:
        if (key := _key(stage)) in final:
            raise Refusal(f"{new[key]} has a new input, but has emitted its results. {REVERT}")
    for stage in plan.stages:
        node = new.get(_key(stage))
        if node is None or node.key not in old:
            continue
        in_flight = any(has_rows(in_flight_into(link.name)) for link in stage.inputs)
        expires = getattr(stage.operator, "ttl", None)  # rows are in flight only without event time
        if in_flight and (node.columns != old[node.key].columns or expires):
            raise Refusal(
                f"the checkpoint has rows on their way to {old[node.key]}, which lack what it "
                f"needs now. {REVERT} until the job has caught up with its input"
            )


def check_complete(checkpoint: Checkpoint, before: Graph, now: Graph, plan: Plan) -> None:
    """Refuse a new aggregate or stateful step that has missed rows. The steps have final names."""
    remedies = f"To count only the rows from now on, run once with {ALLOW_INCOMPLETE_OPTION}"
    old = {node.key: node for node in before}
    begun = {
        ("source", source.name)
        for source in plan.sources
        if any(at is not None for at in positions_of(source, checkpoint.positions).values())
    }
    behind = {key for node, below in descendants(now) if node.key in begun for key in below}
    for node in now:
        if node.key[0] != "stage" or node.what["op"] == "upsert":
            continue
        if node.key not in old:
            if node.key in behind:
                raise Refusal(
                    f"{node} is new, and would lack the rows that the job has read. {remedies}. To "
                    "include all rows, give it a flow.read() of its own"
                )
            continue
        added = [name for name in node.columns if name not in old[node.key].columns]
        states = (parts for name, parts in checkpoint.state.items() if _is_state_of(name, node))
        if added and any(any(parts.values()) for parts in states):
            raise Refusal(
                f"in {node}, {_list(added)} new, and would lack the rows that are already in the "
                f"state. {remedies}. To include all rows, compute it from a flow.read() of its own"
            )


def _is_state_of(name: str, stage: Node) -> bool:
    return name.startswith(f"{stage.key[1]}-")


def _check_columns(old: Node, new: Node) -> Iterator[str]:
    added = [name for name in new.columns if new.columns[name] != old.columns.get(name)]
    removed = [name for name in old.columns if old.columns[name] != new.columns.get(name)]
    length, every = new.what.get("window_us", (0, 0))
    if added and removed:
        raise Refusal(f"{old} was replaced by {new}. {TWO_RUNS}")
    if length != every and bool(old.distinct) != bool(new.distinct):
        raise Refusal(
            f"{old} is now {new}, and hopping windows have other state with count_distinct than "
            f"without. {REVERT}, compute it in a branch of its own"
        )
    if added:
        yield f"in {new}, {_list(added)} new, and starts empty, with the rows from now on"
    if removed:
        yield f"from {old}, {_list(removed)} removed"


def _list(names: Sequence[str]) -> str:
    return f"{names[0]} is" if len(names) == 1 else f"each of {', '.join(names)} is"


def _check_inputs(old: Node, new: Node, matches: Matches) -> None:
    """Refuse changed inputs that would move the watermark that a step has acted on.

    Only a source can be started at that watermark.
    """
    had = Counter((edge.side, edge.origin) for edge in old.inputs)
    has: Counter[tuple[int, Key | None]] = Counter()
    for edge in new.inputs:
        origin = matches.get(edge.origin)
        has[edge.side, origin.key if origin else None] += 1
    from_sources = all(edge.origin[0] == "source" for edge in new.inputs)
    if had != has and not (from_sources and had <= has):
        raise Refusal(
            f"{new} has other inputs, which would move the watermark of its results. {REVERT}"
        )


def _depending_on_watermarks(graph: Graph, plan: Plan) -> set[Key]:
    """The steps at or after which results are emitted once, by event time or at the end."""
    own = {
        _key(stage)
        for stage in plan.stages
        if stage.uses_time
        or (isinstance(stage.operator, Join) and stage.operator.left)
        or isinstance(getattr(stage.operator, "window", None), Whole)
    }
    return {node.key for node, below in descendants(graph) if own & {node.key, *below}}


def _key(stage: Stage) -> Key:
    return "stage", stage.name
