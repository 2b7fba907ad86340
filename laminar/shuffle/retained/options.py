"""The arguments of a write and of a read, which the async and the blocking API share."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache
from operator import is_
from types import NoneType
from typing import Any, Final, NamedTuple, Self

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.decoding import stored
from laminar.arrow.buffer.partition_buffer import BufferPool, SpillFolders
from laminar.arrow.buffer.segments import Numbers
from laminar.arrow.fixed_schema import FixedSchema
from laminar.errors import ConfigError, SchemaError
from laminar.model import NodeId
from laminar.partition.hash_names import HashName
from laminar.partition.hashing import VNODES_MAX
from laminar.partition.range_partitioner import Nulls
from laminar.shuffle.fetch.call import Holder
from laminar.shuffle.partitioned.bounded_input import Placing
from laminar.shuffle.partitioned.routing import Key, Routing
from laminar.shuffle.retained import origins
from laminar.shuffle.retained.handle import (
    ALL_ROWS,
    UNKNOWN_INCARNATION,
    Partitions,
    ShuffleOutput,
    as_handle_list,
    mismatch_error,
    validate_partitions,
)
from laminar.shuffle.retained.write_hints import WriteHints
from laminar.shuffle.stored.client import StoreFolder, with_credentials
from laminar.storage.store_paths import StorePath


class WriteOptions(NamedTuple):
    """The options of :meth:`laminar.Node.write_shuffle`, which documents them."""

    by: Key | None = None
    partitions: int | None = None
    partition: Placing | None = None
    boundaries: pa.RecordBatch | pa.Table | None = None
    nulls: Nulls = "at_end"
    hash: HashName = "laminar"
    schema: pa.Schema | None = None
    memory_limit: int | str | BufferPool = "1GiB"
    spill_dir: SpillFolders = None
    owner: str | None = None
    store: StorePath | StoreFolder | None = None
    hints: WriteHints = WriteHints()

    def routing(self) -> Routing:
        """Build the routing that assigns rows to partitions. Raises ``ConfigError``."""
        is_unpartitioned = self.by is None and self.partition is None
        broadcast = is_unpartitioned and self.partitions in (None, 1)
        by = tuple(self.by) if type(self.by) is list else self.by
        key = WriteOptions(by, self.partitions, None, self.boundaries, self.nulls, self.hash)
        is_plain = self.boundaries is None and type(self.partitions) in (int, NoneType)
        is_plain = (is_plain and type(self.nulls) is str) and all(
            type(it) is str for it in (by if type(by) is tuple else [by or ""])
        )
        routing: Routing = (_cached_routing if is_plain else _routing)(key, broadcast)
        return routing

    def routing_over(
        self, node: NodeId, nodes: Sequence[str], *, broadcast: bool, gather: str | None
    ) -> Routing:
        """Build the routing of ``node`` in a shuffle among ``nodes``. Raises ``ConfigError``."""
        return Routing(
            node,
            nodes,
            by=self.by,
            partitions=self.partitions,
            hash=self.hash,
            boundaries=self.boundaries,
            nulls=self.nulls,
            broadcast=broadcast,
            gather=gather,
        )


def _routing(options: WriteOptions, broadcast: bool) -> Routing:
    # The fingerprint includes the node's name, so every writer uses the same placeholder.
    return options.routing_over(NodeId("holder"), ["holder"], broadcast=broadcast, gather=None)


_cached_routing: Final[Any] = lru_cache(16)(_routing)


class ReadOptions(NamedTuple):
    """The validated arguments of :meth:`laminar.Node.read_shuffle`."""

    outputs: list[ShuffleOutput]
    wanted: Numbers | None
    """The partitions to read; ``None`` for all that each handle describes."""
    schema: pa.Schema
    encoded_schema: bytes
    holders: frozenset[Holder]
    is_whole: bool
    """Whether the outputs are retained, and their handles describe all partitions."""
    rows: range = ALL_ROWS
    """The positions of the rows to deliver, among all rows of the read."""

    @classmethod
    def of(
        cls,
        outputs: ShuffleOutput | Iterable[ShuffleOutput],
        partitions: Partitions | None = None,
        schema: pa.Schema | None = None,
        store: StorePath | None = None,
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
        schema = handles[0].schema if schema is None else checked.read_schema
        return cls(handles, wanted, schema, checked.encoded, checked.holders, checked.is_whole)


class _Checked(NamedTuple):
    """A list of handles that can be read together. An engine reads it once for each partition."""

    others: list[ShuffleOutput]
    """The handles after the first, which keeps this tuple."""
    given_schema: pa.Schema | None
    read_schema: pa.Schema
    encoded: bytes
    holders: frozenset[Holder]
    is_whole: bool

    def applies_to(self, handles: list[ShuffleOutput], schema: pa.Schema | None) -> bool:
        """Whether the arguments are the same objects; equal handles may select other partitions."""
        is_as_long = len(handles) == len(self.others) + 1
        return (
            schema is self.given_schema and is_as_long and all(map(is_, handles[1:], self.others))
        )


def _check(
    handles: list[ShuffleOutput], wanted: Numbers | None, schema: pa.Schema | None
) -> _Checked:
    read_schema = handles[0].schema if schema is None else stored(schema)
    if schema is not None or len({handle._layout for handle in handles}) > 1:
        check_compatible(handles, read_schema)
    check_readable(handles, wanted)
    check_no_duplicate_rows(handles, wanted)
    holders = frozenset(handle._holder for handle in handles if handle._index is None)
    is_complete = bool(handles) and all(handle._selected is None for handle in handles)
    is_whole = is_complete and all(handle._index is None for handle in handles)
    encoded = read_schema.serialize().to_pybytes()
    checked = _Checked(handles[1:], schema, read_schema, encoded, holders, is_whole)
    if is_complete and (wanted is None or len(wanted)):  # then it holds for any partitions
        for handle in handles:  # or each list could keep an earlier one alive
            handle._checked = None
        handles[0]._checked = checked
    return checked


def check_compatible(outputs: Sequence[ShuffleOutput], schema: pa.Schema) -> None:
    """Check that all ``outputs`` have ``schema`` and partition their keys in the same way.

    Raises ``PartitionerMismatchError`` and ``SchemaError``.
    """
    expected_schema = FixedSchema(schema)
    output_by_layout = {output._layout: output for output in outputs}
    first_by_shuffle: dict[str, ShuffleOutput] = {}
    for output in output_by_layout.values():
        outputs[0].check_copartitioned(output)
        try:
            expected_schema.check(output.schema)
        except SchemaError as error:
            raise SchemaError(f"{output} has another schema than the read: {error}") from None
        first = first_by_shuffle.setdefault(output.name, output)
        if first._layout.key_positions != output._layout.key_positions:
            first_keys = _key_names(first, schema)
            output_keys = _key_names(output, schema)
            raise mismatch_error("the key columns", first, first_keys, output, output_keys)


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


def check_no_duplicate_rows(outputs: Sequence[ShuffleOutput], wanted: Numbers | None) -> None:
    """Raise ``ConfigError`` if two handles would deliver the same partition of one source."""
    if origins.are_disjoint(output._origins for output in outputs):
        return

    # Handles may share a source if they select different partitions.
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
                "pass one handle per task, and no source beside its merged output or its copy"
            )


def _key_names(output: ShuffleOutput, schema: pa.Schema) -> list[str]:
    return [schema.names[position] for position in output._layout.key_positions]
