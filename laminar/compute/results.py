"""The results of a function by partition, and the schema that they must share. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import zip_longest

from laminar.batch.output.results import TaskFiles
from laminar.errors import FunctionError


def combined(results: Sequence[TaskFiles]) -> TaskFiles:
    """The files to publish, which leaves out empty ones with another schema.

    Raises :class:`~laminar.errors.FunctionError`.
    """
    agreement = Agreement()
    for partition, result in enumerate(results):
        agreement.add(partition, result)
    kept = (result for result in results if result.columns == agreement.reference.columns)
    return replace(
        agreement.reference, files=tuple(file for kept_result in kept for file in kept_result.files)
    )


class Agreement:
    """Only results with rows must agree: without values, libraries guess the types."""

    def __init__(self) -> None:
        self.reference, self._partition = TaskFiles(), 0

    def add(self, partition: int, result: TaskFiles) -> None:
        """Raises :class:`~laminar.errors.FunctionError` if its schema differs from the others."""
        first = self.reference
        if not first.schema or (result.rows and not first.rows):
            self.reference, self._partition = result, partition
        elif result.rows:
            for expected, other in zip_longest(
                first.columns, result.columns, fillvalue="no column"
            ):
                if expected != other:
                    raise FunctionError(
                        f"the results have different schemas: partition {self._partition} has "
                        f"{expected} where partition {partition} has {other}; "
                        "return the same columns and types for every partition (with pandas, use "
                        "read_pandas(types_mapper=pandas.ArrowDtype))"
                    )
