"""The results of a function by partition, and the schema that they must share. Pure."""

from __future__ import annotations

from itertools import zip_longest

from laminar.errors import FunctionError
from laminar.repartition.protocol import Computed, Computing


class Results:
    """Only results with rows must agree: without values, libraries guess the types."""

    def __init__(self) -> None:
        self.by_partition: dict[int, Computed] = {}
        """A partition that is computed again replaces its earlier result."""
        self.running: dict[int, int] = {}
        """By worker: the partition that it is computing."""
        self.spilled_bytes: dict[int, int] = {}
        """By worker."""
        self._reference = Computed(0, 0)

    @property
    def schema(self) -> str:
        """The packed schema of the output; empty if the function returned no data."""
        return self._reference.schema

    @property
    def notes(self) -> tuple[str, ...]:
        """Types that the output format changed."""
        return self._reference.notes

    def lost(self, worker: int, how: str) -> str:
        """Append the partition that a lost worker was computing to the reason ``how``."""
        partition = self.running.pop(worker, None)
        return how if partition is None else f"{how} (while computing partition {partition})"

    def add(self, worker: int, result: Computing | Computed) -> None:
        """Raises :class:`~laminar.errors.FunctionError` if its schema differs from the others."""
        if isinstance(result, Computing):
            self.running[worker] = result.partition
            return
        self.running.pop(worker, None)
        self.spilled_bytes[worker] = result.spilled_bytes
        self.by_partition[result.partition] = result
        first = self._reference
        if not first.schema or (result.rows and not first.rows):
            self._reference = result
        elif result.rows:
            for one, other in zip_longest(first.columns, result.columns, fillvalue="no column"):
                if one != other:
                    raise FunctionError(
                        f"the results have different schemas: partition {first.partition} has "
                        f"{one} where partition {result.partition} has {other}; "
                        "return the same columns and types for every partition (with pandas, use "
                        "read_pandas(types_mapper=pandas.ArrowDtype))"
                    )

    def keeps(self, partition: int) -> bool:
        """Whether to publish its files; not if they are empty and have another schema."""
        return self.by_partition[partition].columns == self._reference.columns
