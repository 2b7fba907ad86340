"""Hides the expressions that DataFusion's simplifier would change the value of."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr, definition_of
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import unsimplified

_INVERSE_FUNCTIONS: Final = ("log", "power", "pow")
_XOR_OPERATORS: Final = ("^", "#", "XOR")


def prevent_wrong_simplification(node: Expr, catalog: Catalog) -> Expr:
    """Put a barrier around ``node``, or around the operands that the simplifier would misread.

    The simplifier applies identities that fail for nulls, fractions or negative numbers::

        before                 after                               x     DataFusion  correct
        x ^ x                  unsimplified(x) ^ x                 null  0           null
        x & -x                 x & unsimplified(-x)                6     0           2
        x % 1                  unsimplified(x) % 1                 1.25  0           0.25
        array_has([x, 1], 3)   array_has(unsimplified([x, 1]), 3)  null  null        false

    The second and third apply only where DataFusion knows that ``x`` is not null.

    The simplifier also merges ``IN`` lists without regard to nulls, so this condition is true for
    a null::

        before: x NOT IN (1, 2) OR x NOT IN (3, 4)
        after:  unsimplified(x NOT IN (1, 2)) OR unsimplified(x NOT IN (3, 4))
    """
    misread_positions = _misread_positions(node, catalog)
    if misread_positions:
        catalog.faults.add(Fault.SIMPLIFICATION)
        operands = list(node.args)
        for position in misread_positions:
            operands[position] = unsimplified(operands[position])
        return node.with_args(operands)
    if _is_in_list_with_possible_null(node) or _is_date_difference(node, catalog):
        catalog.faults.add(Fault.SIMPLIFICATION)
        return unsimplified(node)
    return node


def _is_in_list_with_possible_null(node: Expr) -> bool:
    if node.op != "IN":
        return False
    return any(item == ex.NULL or not item.is_constant for item in node.args[1:])


def _is_date_difference(node: Expr, catalog: Catalog) -> bool:
    """Whether ``node`` subtracts two dates. DataFusion fails to estimate a filter on that."""
    return node.op == "-" and all(pat.is_date(catalog.type_of(operand)) for operand in node.args)


def _misread_positions(node: Expr, catalog: Catalog) -> list[int]:
    """Return the positions of the operands of ``node`` that would trigger a wrong identity."""
    if node.op in ("AND", "OR"):
        return _positions_of_mergeable_lists(node.args)
    if node.op == "log" and len(node.args) == 2 and not node.args[0].is_constant:
        return [0]  # log(b, 1) and log(b, b) are simplified even for a base such as -2 or 1
    if node.op in _INVERSE_FUNCTIONS:
        return _positions_computed_by(node.args, _INVERSE_FUNCTIONS)
    if node.op in ("&", "|"):  # the simplifier takes a minus for a bitwise NOT
        return _positions_computed_by(node.args, ("NEGATIVE",))
    if node.op in _XOR_OPERATORS:
        return [0]
    if node.op in ex.MEMBERSHIP_FUNCTIONS and definition_of(node.args[0]).op == "make_array":
        return [] if node.args[0].is_constant else [0]  # see ``list_nulls`` for a constant
    if node.op == "%" and node.args[1].is_constant and pat.is_decimal(catalog.type_of(node)):
        return [0]
    return []


def _positions_computed_by(operands: Sequence[Expr], ops: tuple[str, ...]) -> list[int]:
    return [
        position for position, operand in enumerate(operands) if definition_of(operand).op in ops
    ]


def _positions_of_mergeable_lists(conditions: Sequence[Expr]) -> list[int]:
    """Return the positions of the ``IN`` conditions that test the same value as another one.

    The merged list can be empty, and a test against an empty list is never null.
    """
    tested_values = [_value_tested_by_list(condition) for condition in conditions]
    test_counts = Counter(tested_values)
    positions = []
    for position, value in enumerate(tested_values):
        if value is not None and test_counts[value] > 1:
            positions.append(position)
    return positions


def _value_tested_by_list(condition: Expr) -> Expr | None:
    """Return the ``x`` of ``x [NOT] IN (...)``, or of equalities that become such a list."""
    if condition.op == "NOT":
        condition = condition.args[0]
    if condition.op == "IN":
        return condition.args[0]
    if (operands := ex.value_and_list(condition)) is not None and operands[1].is_constant:
        return operands[0]
    if condition.op == "OR" and all(branch.op in ("=", "IN") for branch in condition.args):
        return condition.args[0].args[0]
    return None
