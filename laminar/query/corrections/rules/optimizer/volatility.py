"""Evaluates a *volatile* value or relation, which can differ between evaluations, only once."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Final

import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import SUMS, Call
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr, lineage
from laminar.query.corrections.algebra.relations import (
    CallOperator,
    Filter,
    Join,
    Project,
    Relation,
    Sort,
    Source,
    Union,
)
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.conditions import (
    conditions_by_reader,
    depends_on_user_call,
    is_movable,
)

_CLOCKS: Final = ("now", "today", "current_date", "current_time", "current_timestamp")
_ORDER_INDEPENDENT: Final = ("count", "min", "max", "grouping", "bool_and", "bool_or")
_EQUAL_FOR_TIES: Final = ("rank", "dense_rank", "percent_rank", "cume_dist")
REPEATING_OPERANDS: Final = ("IN", "coalesce", "nvl", "ifnull")
"""Operators whose operands DataFusion may evaluate more than once."""


def compute_random_values_once(rows: Relation, catalog: Catalog) -> Relation:
    """Compute a random value as a column if its evaluation could be repeated or moved.

    DataFusion repeats the operands of some operators, and moves conditions to other rows. Here it
    draws a number for each bound, and keeps 30 % of the rows instead of 10 %::

        before: SELECT * FROM t WHERE random() BETWEEN 0.45 AND 0.55
        after:  SELECT * FROM (SELECT *, random() AS r FROM t) WHERE r >= 0.45 AND r <= 0.55
    """
    if not isinstance(rows, Project | Filter):
        return rows
    random_calls = []
    for call, evaluations in _count_random_evaluations(rows).items():
        may_be_moved = isinstance(rows, Filter) and not call.args
        if evaluations > 1 or may_be_moved:
            random_calls.append(call)
    if not random_calls:
        return rows

    catalog.faults.add(Fault.VOLATILE)
    input_rows, columns = rel.append_columns(rows.input, random_calls)
    column_by_call: dict[Expr, Expr] = dict(zip(random_calls, columns, strict=True))
    corrected = rows.mapped(lambda expression: expression.replaced(column_by_call))
    return rel.selected(corrected.with_inputs(input_rows), rows.columns)


def _count_random_evaluations(rows: Relation) -> Counter[Expr]:
    """Count the occurrences of each random call, and once more where an operator may repeat it."""
    nodes = list(rows.nodes())
    evaluations = Counter(node for node in nodes if node.op == "RANDOM")
    for node in nodes:
        if node.op in REPEATING_OPERANDS:
            evaluations.update(operand for operand in node.walk() if operand in evaluations)
    return evaluations


def stored(rows: Relation) -> Relation:
    """Return ``rows`` as a relation that a query of its own computes."""
    if isinstance(rows, rel.Stored):
        return rows
    items = rel.passthrough_items(rows.columns)
    return Project(rel.Stored(rows, items), items)  # the root of a query cannot itself be stored


def read_clock_once(root: Relation, catalog: Catalog) -> Relation:
    """Replace ``now()`` and the like with constants if the query has shared relations.

    DataFusion reads the clock when it plans a query, so each shared one would have its own time.
    """
    if not any(name in catalog.text for name in _CLOCKS):
        return root
    clocks = []
    for rows in rel.walk(root):
        for node in rows.nodes():
            if node.op in _CLOCKS and node.op not in catalog.user_functions:
                clocks.append(node)
    if not clocks or not find_shared_relations(root, catalog):
        return root
    values = catalog.value_of(ex.call("make_array", *(ex.cast(node, "Int64") for node in clocks)))
    constants = {}
    for node, value in zip(clocks, values, strict=True):
        constants[node] = ex.cast(ex.number(value), catalog.type_name(catalog.type_of(node)))
    return rel.transformed(root, lambda rows: rows.mapped(lambda value: value.replaced(constants)))


def find_shared_relations(root: Relation, catalog: Catalog) -> list[Relation]:
    """Return the relations to compute once, as queries of their own, in the order of execution.

    The result has the ``Stored`` relations, and the volatile relations that are read twice. To
    save calls, a relation that calls a Python function is treated like a volatile one.
    DataFusion evaluates a CTE again for each reader, so this query misses a quarter of the ids::

        before: WITH a AS (SELECT id, random() AS r FROM t)
                SELECT id FROM a WHERE r < 0.5 UNION SELECT id FROM a WHERE r >= 0.5
        after:  SELECT id, random() AS r FROM t;  -- kept as the table "shared"
                SELECT id FROM shared WHERE r < 0.5 UNION SELECT id FROM shared WHERE r >= 0.5
    """
    bottom_up = list(rel.walk(root))
    readers = rel.readers_of(root)
    recursive_steps = find_recursive_steps(bottom_up)

    shared: list[Relation] = []
    volatile: set[Relation] = set()
    for relation in bottom_up:
        can_be_shared = relation not in recursive_steps
        is_repeated = can_be_shared and len(readers[relation]) > 1
        has_volatile_input = not volatile.isdisjoint(relation.below)
        if isinstance(relation, rel.Stored) and can_be_shared:
            shared.append(relation)
        elif has_volatile_input or _is_volatile(relation, catalog):
            if is_repeated:
                catalog.faults.add(Fault.SHARED)
                shared.append(relation)
                if catalog.saves_user_calls:  # without that, each reader has its own copy of a view
                    catalog.faults.add(Fault.CALL_ORDER)
            else:
                volatile.add(relation)
        elif is_repeated and _repeats_user_calls(relation, bottom_up, catalog):
            catalog.faults |= {Fault.USER_CALLS, Fault.CALL_ORDER}
            shared.append(relation)
    return shared


def _repeats_user_calls(rows: Relation, plan: Sequence[Relation], catalog: Catalog) -> bool:
    """Whether several readers of ``rows`` would each call a user's function for all its rows."""

    def depends_on_call(operator: Relation) -> bool:
        return any(depends_on_user_call(value, catalog) for value in operator.expressions)

    callers = list(filter(depends_on_call, rel.walk(rows))) if catalog.saves_user_calls else []
    if not callers:
        return False
    for above in plan:
        if isinstance(above, Sort) and not above.keys and rows in above.descendants:
            return False  # a LIMIT may need only the first rows
    if _may_skip_more_rows(rows, plan, catalog):
        return False
    if not all(isinstance(caller, Project) for caller in callers):
        return True
    # DataFusion omits the call for a reader that does not use its result.
    readers = [parent for parent in plan if rows in parent.below]
    return sum(not isinstance(reader, Project) or depends_on_call(reader) for reader in readers) > 1


def _may_skip_more_rows(rows: Relation, plan: Sequence[Relation], catalog: Catalog) -> bool:
    """Whether the readers' conditions may drop rows that a stored copy of ``rows`` must have."""
    by_reader = [
        [part for part in conditions if not depends_on_user_call(part, catalog)]
        for conditions in conditions_by_reader(plan[-1])[rows]
    ]
    parts = list(chain.from_iterable(by_reader))
    if all(by_reader):
        return not all(is_movable(part, catalog) for part in parts)
    # DataFusion copies a condition on a join key to the other side.
    keys: set[Expr] = set()
    for above in plan:
        if isinstance(above, Filter | Join):
            for part in ex.conjuncts(above.condition):
                if part.op == "=" and all(operand.columns for operand in part.args):
                    keys.update(lineage(part))
    return any(keys.issuperset(part.columns) for part in parts)


def find_recursive_steps(bottom_up: Iterable[Relation]) -> set[Relation]:
    """Return the relations whose rows differ in each step of a recursive CTE."""
    steps: set[Relation] = set()
    for relation in bottom_up:
        if isinstance(relation, Union) and relation.work_table is not None:
            continue  # the recursion ends here
        is_work_table = isinstance(relation, Source) and relation.is_work_table
        if is_work_table or not steps.isdisjoint(relation.below):
            steps.add(relation)
    return steps


def _is_volatile(rows: Relation, catalog: Catalog) -> bool:
    """Whether an operator can give different results for the same input rows."""
    if any(expression.has("RANDOM") for expression in rows.expressions):
        return True
    if isinstance(rows, CallOperator):
        return not all(_is_repeatable(call, catalog) for _, call in rows.calls)
    return isinstance(rows, Sort) and rows.drops_rows


def _is_repeatable(call: Call, catalog: Catalog) -> bool:
    """Whether ``call`` depends neither on the order of ties nor on the order of float additions."""
    if call.frame and call.frame.startswith("ROWS"):
        return False
    if call.name in SUMS:
        arguments_and_result = (*call.args, call.expression)
        return not any(pat.is_floating(catalog.type_of(value)) for value in arguments_and_result)
    return call.name in (*_ORDER_INDEPENDENT, *_EQUAL_FOR_TIES)
