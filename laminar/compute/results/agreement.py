"""The results of a function by partition, and the schema that they must share. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import zip_longest

import pyarrow as pa

from laminar.batch.output.results import TaskFiles
from laminar.compute.results.result_type import ResultType, TypeConflictError
from laminar.errors import FunctionError
from laminar.io.dialects.hugging_face import check_classes, features_of
from laminar.io.schema import unpack_schema
from laminar.io.target import File


def combined(results: Sequence[TaskFiles]) -> TaskFiles:
    """The files to publish, which leaves out empty ones with another schema.

    Raises :class:`~laminar.errors.FunctionError` if results with rows differ in their columns.
    """
    filled = [partition for partition, result in enumerate(results) if result.rows]
    for partition in filled:
        _check_same_columns(filled[0], results[filled[0]], partition, results[partition])
    schemas = {results[partition].schema: partition for partition in filled}
    if len(schemas) > 1:
        check_classes(
            {f"partition {n}": features_of(unpack_schema(it)) for it, n in schemas.items()}
        )
    if filled:
        reference = results[filled[0]]
    else:
        reference = next((result for result in results if result.schema), results[-1])
    kept = [result for result in results if result.columns == reference.columns]
    return replace(reference, files=tuple(files_of(kept)))


def files_of(results: Iterable[TaskFiles]) -> list[File]:
    """The files of all ``results``, in order."""
    return [file for result in results for file in result.files]


def common_schema(results: Mapping[int, TaskFiles]) -> pa.Schema | None:
    """The schema to convert the results to; None if they agree. Raises ``FunctionError``."""
    if len({result.columns for result in results.values() if result.rows}) < 2:
        return None
    agreement = Agreement()
    for partition in sorted(results):
        agreement.add(partition, results[partition])
    return None if agreement.common is None else agreement.common.schema


class Agreement:
    """Only results with rows must agree, and only in the fields that have values."""

    def __init__(self) -> None:
        self.common: ResultType | None = None
        self._examples: dict[object, tuple[int, TaskFiles]] = {}
        """The first partition and result of each type."""

    def add(self, partition: int, result: TaskFiles) -> None:
        """Raises :class:`~laminar.errors.FunctionError` if its schema differs from the others."""
        key = (result.columns, result.valueless)
        if not result.rows or key in self._examples:
            return
        self._examples[key] = (partition, result)
        first_partition, first = next(iter(self._examples.values()))
        if not (result.returned and first.returned):  # map manifest 1 has only the descriptions
            _check_same_columns(first_partition, first, partition, result)
            return
        own = _type_of(result)
        try:
            self.common = own if self.common is None else self.common.common(own)
        except TypeConflictError:
            self._blame(partition, result)
            raise

    def _blame(self, partition: int, result: TaskFiles) -> None:
        """Raise the error for the first result that conflicts with this one."""
        for earlier_partition, earlier in self._examples.values():
            try:
                _type_of(earlier).common(_type_of(result))
            except TypeConflictError as conflict:
                _check_same_columns(
                    earlier_partition, earlier, partition, result, conflict.position
                )


def _type_of(result: TaskFiles) -> ResultType:
    return ResultType.from_numbers(unpack_schema(result.returned), result.valueless)


def _check_same_columns(
    first_partition: int, first: TaskFiles, partition: int, result: TaskFiles, start: int = 0
) -> None:
    pairs = zip_longest(first.columns[start:], result.columns[start:], fillvalue="no column")
    for expected, found in pairs:
        if expected != found:
            raise FunctionError(
                f"the results have different schemas: partition {first_partition} has "
                f"{expected} where partition {partition} has {found}; "
                "return the same columns and types for every partition "
                f"({schema_remedy(first.columns[start:], result.columns[start:])})"
            ) from None


def schema_remedy(first: Sequence[str], later: Sequence[str]) -> str:
    """How to make two results agree, given the descriptions of their columns."""
    if sorted(first) == sorted(later):
        return "the order of the columns, or of a dict's keys, counts too"
    if any("fixed_size_list" in column for column in set(first) ^ set(later)):
        return "for a matrix whose width varies, return list(matrix)"
    return (
        "in a dict, state the type with pa.array(values, type); with pandas, use "
        "read_pandas(types_mapper=pandas.ArrowDtype)"
    )
