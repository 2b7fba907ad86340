"""The arguments of a read, and the checks that handles can be read together."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from functools import reduce
from operator import and_, is_
from typing import NamedTuple, Self

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.decoding import stored
from laminar.arrow.buffer.segments import Numbers
from laminar.errors import ConfigError, SchemaError
from laminar.partition.hashing import VNODES_MAX
from laminar.shuffle.fetch.call import Holder
from laminar.shuffle.retained import origins
from laminar.shuffle.retained.handle import (
    ALL_ROWS,
    UNKNOWN_INCARNATION,
    Partitions,
    ShuffleOutput,
    as_handle_list,
    common_fingerprint,
    mismatch_error,
    validate_partitions,
)
from laminar.shuffle.schemas import TargetSchema, common_schema, without_types
from laminar.shuffle.stored.client import with_credentials
from laminar.storage.store_paths import StorePath


class ReadOptions(NamedTuple):
    """The validated arguments of :meth:`laminar.Node.read_shuffle`."""

    outputs: list[ShuffleOutput]
    """The outputs in the order of their rows; of several copies, the first."""
    wanted: Numbers | None
    """The partitions to read; ``None`` for all that each handle describes."""
    schema: pa.Schema
    encoded_schema: bytes
    holders: frozenset[Holder]
    is_whole: bool
    """Whether the outputs are retained, and their handles describe all partitions."""
    target: TargetSchema | None
    """Converts the rows, if any output has another schema."""
    copies: list[list[ShuffleOutput]]
    """For each output, all handles with its rows. Empty unless some output has several."""
    rows: range = ALL_ROWS
    """The positions of the rows to deliver, among all rows of the read."""
    is_broadcast: bool = False

    @classmethod
    def of(
        cls,
        outputs: ShuffleOutput | Iterable[ShuffleOutput],
        partitions: Partitions | None = None,
        schema: pa.Schema | None = None,
        store: StorePath | None = None,
        part: Sequence[int] | None = None,
        broadcast: bool = False,
    ) -> Self:
        """Validate the user's arguments.

        Raises ``ConfigError``, ``PartitionerMismatchError`` and ``SchemaError``.
        """
        handles = with_credentials(as_handle_list(outputs), store)
        if schema is None and not handles:
            raise ConfigError("a read of no outputs has no schema: pass schema= to read_shuffle")
        wanted = None
        if partitions is not None:
            wanted = validate_partitions(
                partitions, handles[0].partitions if handles else VNODES_MAX
            )
        checked = handles[0]._checked if handles else None
        if checked is None or not checked.applies_to(handles, schema):
            checked = _check(handles, wanted, schema)
        is_own = schema is None and checked.target is None
        schema = handles[0].schema if is_own else checked.read_schema
        copies, rows = [], ALL_ROWS
        if checked.groups:
            copies = [[handles[position] for position in group] for group in checked.groups]
            handles = [group[0] for group in copies]
        if part is not None:
            _check_one_order(outputs, checked.groups)
            rows = _rows_of_part(handles, wanted, part)
        facts = checked.encoded, checked.holders, checked.is_whole, checked.target
        return tuple.__new__(cls, (handles, wanted, schema, *facts, copies, rows, broadcast))

    def all_outputs(self) -> list[ShuffleOutput]:
        """The outputs and their copies."""
        return [copy for group in self.copies for copy in group] if self.copies else self.outputs

    def identity(self) -> Hashable:
        """A key that is equal for reads of the same rows, in the same schema."""
        outputs = tuple((output, _numbers(output._selected)) for output in self.all_outputs())
        return outputs, _numbers(self.wanted), self.rows, self.encoded_schema

    def size_bytes(self) -> int:
        """About the size of the rows, with their dictionaries."""
        stats = [(output, *output._partition_stats(self.wanted)[1:]) for output in self.outputs]
        share = len(self.rows) / max(1, sum(int(rows.sum()) for _, rows, _ in stats))
        whole_bytes = sum(output._size_of(rows, sizes) for output, rows, sizes in stats)
        return int(min(1, share) * whole_bytes)


def _numbers(partitions: Numbers | None) -> bytes | None:
    return None if partitions is None else partitions.astype(np.int64).tobytes()


def _check_one_order(outputs: object, groups: list[list[int]]) -> None:
    """Refuse what may give another task another order, even if it only omits a lost handle."""
    are_apart = any(group[-1] - group[0] >= len(group) for group in groups)
    if isinstance(outputs, set | frozenset) or are_apart:
        raise ConfigError(
            "the parts of a read need one order of the outputs: pass a list that has each copy "
            "beside its output"
        )


def _rows_of_part(
    outputs: list[ShuffleOutput], wanted: Numbers | None, part: Sequence[int]
) -> range:
    """Parts are cut by rows. Sizes would differ after a copy, or between attempts of a task."""
    if len(part) != 2 or not 0 <= part[0] < part[1]:
        raise ConfigError(f"part must be (i, n) with i from 0 to n - 1, got {part!r}")
    index, count = map(int, part)
    rows = sum(int(output._partition_stats(wanted)[1].sum()) for output in outputs)
    return range(rows * index // count, rows * (index + 1) // count)


class _Checked(NamedTuple):
    """A list of handles that can be read together. An engine reads it once for each partition."""

    others: list[ShuffleOutput]
    """The handles after the first, which keeps this tuple."""
    given_schema: pa.Schema | None
    read_schema: pa.Schema
    encoded: bytes
    holders: frozenset[Holder]
    is_whole: bool
    target: TargetSchema | None
    groups: list[list[int]]
    """``ReadOptions.copies``, as positions in the list."""

    def applies_to(self, handles: list[ShuffleOutput], schema: pa.Schema | None) -> bool:
        """Whether the arguments are the same objects; equal handles may select other partitions."""
        is_as_long = len(handles) == len(self.others) + 1
        return (
            schema is self.given_schema and is_as_long and all(map(is_, handles[1:], self.others))
        )


def _check(
    handles: list[ShuffleOutput], wanted: Numbers | None, schema: pa.Schema | None
) -> _Checked:
    read_schema, target = handles[0].schema if schema is None else stored(schema), None
    if schema is not None or len({handle._layout for handle in handles}) > 1:
        target = _conversion(handles, None if schema is None else read_schema)
        read_schema = read_schema if target is None else target.schema
    check_readable(handles, wanted)
    _check_one_attempt(handles)
    groups = []
    if not origins.are_disjoint(handle._origins for handle in handles):
        groups = _grouped_copies(handles, wanted)
        _check_no_duplicate_rows([handles[group[0]] for group in groups], wanted)
    holders = frozenset(handle._holder for handle in handles if handle._index is None)
    is_complete = bool(handles) and all(handle._selected is None for handle in handles)
    is_whole = is_complete and all(handle._index is None for handle in handles)
    encoded = read_schema.serialize().to_pybytes()
    groups = groups if len(groups) < len(handles) else []
    checked = _Checked(handles[1:], schema, read_schema, encoded, holders, is_whole, target, groups)
    if is_complete and (wanted is None or len(wanted)):  # then it holds for any partitions
        for handle in handles:  # or each list could keep an earlier one alive
            handle._checked = None
        handles[0]._checked = checked
    return checked


def _conversion(handles: list[ShuffleOutput], declared: pa.Schema | None) -> TargetSchema | None:
    """Check that ``handles`` partition their keys alike, and return the conversion that they need.

    Raises ``PartitionerMismatchError`` and ``SchemaError``.
    """
    outputs = list({handle._layout: handle for handle in handles}.values())
    common_fingerprint(outputs)
    schemas = [output.schema for output in outputs]
    schema = schemas[0] if declared is None else declared
    converts = not all(map(schema.equals, schemas))
    if converts:
        null_columns = dict.fromkeys((output._layout for output in outputs), -1)
        for handle in handles:
            null_columns[handle._layout] &= handle._location.null_columns
        if declared is None:  # a column without any value keeps the type of the first output
            null_columns[outputs[0]._layout] &= ~reduce(and_, null_columns.values())
        schemas = list(map(without_types, schemas, null_columns.values()))
        schema = common_schema(schemas) if declared is None else declared
    target = TargetSchema(schema, is_declared=declared is not None)
    first_by_shuffle: dict[str, tuple[ShuffleOutput, list[int]]] = {}
    for output, own in zip(outputs, schemas, strict=True):
        try:
            target.check(own)
        except SchemaError as error:
            raise SchemaError(f"{output} has another schema than the read: {error}") from None
        keys = list(map(target.positions_in(own).index, output._layout.key_positions))
        model, model_keys = first_by_shuffle.setdefault(output.name, (output, keys))
        if keys != model_keys:
            model_names = [schema.names[key] for key in model_keys]
            names = [schema.names[key] for key in keys]
            raise mismatch_error("the key columns", model, model_names, output, names)
    return target if converts else None


def check_readable(outputs: Sequence[ShuffleOutput], wanted: Numbers | None) -> None:
    """Raise ``ConfigError`` unless every handle describes the ``wanted`` partitions."""
    for output in outputs:
        if output._location.incarnation == UNKNOWN_INCARNATION:
            raise ConfigError(
                f"{output} is from the sources of a handle, which only identify outputs: pass the "
                "handle that write_shuffle returned"
            )
        if output._selected is not None:
            output._partition_stats(wanted)  # raises if a partition is missing


def _check_one_attempt(outputs: Sequence[ShuffleOutput]) -> None:
    attempts: dict[tuple[str, str | int], tuple[bytes, ShuffleOutput]] = {}
    for output in outputs:
        for attempt, name, task in output._lineage.tasks:
            first_attempt, first = attempts.setdefault((name, task), (attempt, output))
            if attempt != first_attempt:
                raise ConfigError(
                    f"{first} and {output} have two attempts of task {task!r} of {name!r}, whose "
                    "rows would be duplicated: pass one handle per task"
                )


def _grouped_copies(outputs: Sequence[ShuffleOutput], wanted: Numbers | None) -> list[list[int]]:
    """Group the positions of different outputs that would deliver the same rows in one order."""
    groups: dict[Hashable, list[int]] = {}
    for position, output in enumerate(outputs):
        key = output._original, _numbers(output._selected if wanted is None else None)
        is_repeated = any(outputs[other] == output for other in groups.get(key, ()))
        groups.setdefault(position if is_repeated else key, []).append(position)
    return list(groups.values())


def _check_no_duplicate_rows(outputs: Sequence[ShuffleOutput], wanted: Numbers | None) -> None:
    """Handles may share a source only if they select different partitions."""
    handles_by_source: dict[bytes, list[ShuffleOutput]] = {}
    for output in outputs:
        for source_id, _ in origins.members(output._origins):
            handles_by_source.setdefault(source_id, []).append(output)
    for handles in handles_by_source.values():
        if len(handles) == 1:
            continue
        partitions = np.concatenate([handle._partition_stats(wanted)[0] for handle in handles])
        if len(np.unique(partitions)) < len(partitions):
            raise ConfigError(
                f"{handles[0]} and {handles[1]} have the same rows, which would be duplicated: "
                "pass each handle once, and no source beside its merged output"
            )
