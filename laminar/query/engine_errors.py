"""Translates DataFusion's errors into Laminar's, on the driver and on workers.

DataFusion raises plain exceptions and panics, so this module recognizes an error by its text.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from laminar.batch.worker.calls import raised_by_user
from laminar.errors import ExtremeValueError, LaminarError, QueryError
from laminar.support.option_names import spell

RAISED: Final = "laminar: "
"""The prefix of the message of an error that a corrected query raises on purpose."""

EXTREME_VALUE: Final = (
    "a value in a sliding window is too large or too small for exact sums, except in a frame such "
    "as 'rows 100 preceding' or shorter; for other frames, scale, round or filter out such values"
)
UNPACKED_VALUE: Final = "a value in a long sliding frame is nan, infinite or very large"
LARGE_SUMS: Final = "integers are so large that their sums need an overflow check in every row"
"""The messages of an :class:`~laminar.errors.ExtremeValueError`."""

TIME_OUT_OF_RANGE: Final = "a time or a duration does not fit the unit of its type"
FAR_TRY_CAST: Final = f"{TIME_OUT_OF_RANGE}, in try_cast"
LOST_FRACTION: Final = "a fraction of a second does not fit the timestamp that it is added to"

_TIME_RANGE_ERROR: Final = re.compile(
    r"to Timestamp\(ns.*exceeds the representable|as nanoseconds have to be between"
    r"|Timestamp (-?\d+ )?out of range|Cannot cast to Interval\(MonthDayNano\)\. Overflowing"
    r"|Overflow happened on: -?\d{1,19} [-+*] -?\d{1,19}\b|Overflow converting .* to Nanosecond"
    f"|{TIME_OUT_OF_RANGE}"
)

_MEMORY_CONSUMERS: Final = {
    "HashJoin": "a hash join, whose build side cannot spill",
    "NestedLoopJoin": "a join without equality keys",
    "CrossJoin": "a cross join, whose build side cannot spill",
    "ExternalSorter": "a sort",
    "SortPreservingMerge": "the merge of a sort",
    "TopK": "ORDER BY with LIMIT",
    "Aggregat": "an aggregation",
}
"""Descriptions of operators, by a part of the name of their memory reservation."""

_PYTHON_ERROR: Final = re.compile(r"PyErr \{|Execution error: [A-Z]\w+(: |$)")
"""Matches an exception from a user's function. DataFusion passes on that of a scalar function in
full, but only the text of that of an aggregate or window function."""

_ERROR_PREFIXES: Final = (
    "DataFusion error",
    "Error during planning",
    "Schema error",
    "SQL error",
    "External error",
    "Execution error",
    "Arrow error",
)


@contextmanager
def engine_errors(where: str) -> Iterator[None]:
    """Raise DataFusion's errors, which are plain exceptions or panics, as ``QueryError``."""
    try:
        yield
    except (LaminarError, MemoryError, GeneratorExit, KeyboardInterrupt, SystemExit):
        raise
    except BaseException as error:
        reason = reason_of(error)
        if reason in (EXTREME_VALUE, UNPACKED_VALUE, LARGE_SUMS):
            raise ExtremeValueError(reason) from error
        failure = QueryError(f"{where}: {_explain_exhaustion(reason)}")
        if _PYTHON_ERROR.search(str(error)):
            raise raised_by_user(failure) from error
        raise failure from error


def reason_of(error: BaseException) -> str:
    """Reduce DataFusion's message to its root cause, and add advice for common mistakes."""
    message = str(error)
    if mismatch := re.search(r"No function matches the given name and argument types .*", message):
        return mismatch[0]
    cause = message.rpartition("\ncaused by\n")[2]
    cause = cause.partition("\nThis issue was likely caused by a bug")[0]
    # A corrected query raises an error by casting the message to a boolean.
    if deliberate := re.search(f"Cannot cast value '{RAISED}(.*)' to value of Boolean", cause):
        return deliberate[1]
    if raised := re.search(r'PyErr \{ type: .*?, value: (.*), traceback: Some\("(.*)"\) }', cause):
        exception, traceback = raised.groups()
        traceback = traceback.replace("\\n", "\n").replace('\\"', '"')
        return f"a function raised {exception}\n{traceback}".rstrip()
    if unmet := re.search(r'Plan: \[".*"\] (does not satisfy \w+ requirements)', cause):
        cause = f"Internal error: a plan that {unmet[1]}"
    return _strip_internals(_add_advice(cause))


def is_time_out_of_range(reason: str) -> bool:
    """Whether a query that has failed for ``reason`` may succeed with times in microseconds."""
    return _TIME_RANGE_ERROR.search(reason) is not None


def _add_advice(text: str) -> str:
    if "as nanoseconds have to be between" in text:
        text += "; for other years, use to_date, or cast the text to TIMESTAMP"
    if re.search(r"value of \S+ is out of range|Can't cast value -?\d+ to type U?Int", text):
        text += "; to avoid an overflow, cast an operand to BIGINT, DECIMAL(38, 0) or DOUBLE"
    if "Cannot cast timezone to different" in text or "Timestamp out of range" in text:
        text += "; if a change of the clocks omits or repeats this local time, compute in UTC"
    if text.endswith("Format error"):
        text += "; write a strftime pattern with fields that the value has, such as %Y-%m-%d"
    if "%9f" in text:
        text += "; write %3f or %6f for fewer digits of a second"
    if "Internal error: " in text and "Internal error: UDF" not in text:
        text = f"{text.rstrip('.')}; store the result of a subquery, and make it an input"
    return text


def _strip_internals(text: str) -> str:
    """Remove hints about DataFusion's settings, and the names of its components."""
    text = re.sub(r" or disable the datafusion\.\S+ configuration", "", text)
    prefixes = "|".join(_ERROR_PREFIXES)
    text = re.sub(rf"^(?:(?:{prefixes}): )+", "", text)
    return re.sub(r'^(?:Parser|Tokenizer)Error\("(.*)"\)$', r"\1", text, flags=re.DOTALL)


def _explain_exhaustion(reason: str) -> str:
    """Restate a lack of disk space or memory in terms of Laminar's options; keep other reasons."""
    if "No space left on device" in reason:
        return (
            f"the temporary folder is full: set {spell('--spill-dir')} to a larger disk, or add "
            "workers"
        )
    if "Resources exhausted" not in reason:
        return reason
    operator = _exhausted_operator(reason)
    if "join" not in operator and "aggregation" not in operator:
        return (
            f"out of memory in {operator}: raise {spell('--memory-limit')}, or select fewer columns"
        )
    return (
        f"out of memory in {operator}: raise {spell('--memory-limit')}, or {spell('--partitions')} "
        "unless one key has most of the rows; filter out such a key, or null keys, before the "
        "operator"
    )


def _exhausted_operator(reason: str) -> str:
    """Describe the operator whose memory reservation has failed."""
    match = re.search(r"for (\w+)", reason)
    if match is None:
        return "an operator"
    reservation = match[1]
    for name, description in _MEMORY_CONSUMERS.items():
        if name in reservation:
            return description
    return reservation
