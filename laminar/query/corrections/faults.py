"""What DataFusion 55 gets wrong. ``docs/reference/sql-faults.md`` has a query for each fault."""

from __future__ import annotations

from enum import Enum
from typing import Final


class Fault(Enum):
    """A reason to rewrite a query. ``--explain`` prints the value after "corrected: "."""

    USING = "the key of a join with USING"
    SYNTAX = "syntax that DataFusion ignores or misreads"
    NAMES = "a name that has several meanings"
    INNER_ORDER = "the order of a view, CTE or subquery"
    FUNCTION = "a function that DataFusion lacks"
    CONVERSION = "a conversion that DataFusion lacks"
    LIST_NULLS = "a search in a list that is null or has nulls"
    UNSIGNED = "unsigned integers"
    CAST_ORDER = "a cast that does not keep the order of its values"
    GUARD = "an expression that could fail on rows that are filtered out"
    SET_DUPLICATES = "the duplicates of INTERSECT ALL or EXCEPT ALL"
    FILE_NAME = "the path of input_file_name()"
    SUBQUERY = "a subquery's nulls, empty groups or correlation"
    DISTINCT_AGGREGATE = "aggregates with DISTINCT, or with several orders"
    AGGREGATE = "an aggregate's precision or order"
    WINDOW = "a window function"
    FLOATS = "NaN, infinity and signed zeros"
    INTERVALS = "the comparison of intervals"
    NULL_SAFE_JOIN = "a join on IS NOT DISTINCT FROM"
    TIME = "arithmetic on dates, durations and time zones"
    OVERFLOW = "overflow"
    EXACT_LITERALS = "arithmetic and comparisons with decimal literals"
    SIMPLIFICATION = "an expression that DataFusion simplifies wrongly"
    PATTERN = "a pattern"
    TEXT_TYPES = "a function of different text types"
    NULL_STRUCT = "the fields of a null struct"
    KEYS = "keys that DataFusion may take for constant, equal, sorted or unique"
    OFFSET = "the order below an OFFSET without LIMIT"
    TOTAL = "a condition on an aggregation without keys"
    VOLATILE = "the number of evaluations of a random value"
    SHARED = "a volatile relation that is read twice"
    ONE_TASK = "work that would put a large table into one task"
    REPEATED = "a large join that would be computed several times"
    USER_CALLS = "a Python function that would be called several times for a row"
    CALL_ORDER = "calls of a Python function that would be repeated, and in another order"


COST_FAULTS: Final = frozenset({Fault.ONE_TASK, Fault.REPEATED, Fault.USER_CALLS, Fault.CALL_ORDER})
"""With only these faults, the user's text is right, and only costs more."""

UNPLANNED_FAULTS: Final = frozenset({Fault.FUNCTION, Fault.CONVERSION})
"""With one of these faults, DataFusion may be unable to plan the user's text."""


class UncheckedError(Exception):
    """The query is invalid, or has a construct that the algebra lacks; the message names it."""

    def __init__(self, message: str, faults: frozenset[Fault] = frozenset()) -> None:
        super().__init__(message)
        self.faults = faults
        """The faults that had been found when the rewrite stopped."""
