"""Messages that wait in a store for their checkpoint.

No librdkafka client can resume the open transaction of a process that died, so nothing is sent to
Kafka before the checkpoint is decided.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec
import pyarrow as pa

from laminar.flow.kafka.encoding import MessageEncoder
from laminar.flow.staging.stored_parts import PartWriter
from laminar.state.snapshot import Json
from laminar.storage.store import Store
from laminar.support.format_versions import check_version

FORMAT: Final = 2
"""In version 1 a prepared transaction was the name of a file in ``waiting``."""


class Prepared(msgspec.Struct, frozen=True):
    """One worker's output for one checkpoint. Each part becomes one Kafka transaction."""

    name: str
    writer: str
    """The suffix of the transactional id."""
    sequence: tuple[int, int]
    """The epoch, and a counter within it."""
    checksums: tuple[int, ...] = ()
    """One for each part."""
    version: int = FORMAT

    @classmethod
    def of(cls, saved: Json) -> Prepared:
        """Parse what :meth:`PendingMessages.prepare` returned."""
        check_version("Kafka sink", "the checkpoint", saved["version"], FORMAT)
        return msgspec.convert(saved, cls)

    def object_name(self, part: int) -> str:
        """The name of a part in the store, after the sink's prefix."""
        return f"{self.name}+{part}.arrow"

    def object_names(self) -> Iterator[str]:
        """The names of all parts."""
        return map(self.object_name, range(len(self.checksums)))


class PendingMessages:
    """The sink's :class:`.Transaction`: stores messages as Arrow IPC streams."""

    def __init__(self, store: Store, prefix: str, empty: Prepared, encoder: MessageEncoder) -> None:
        self._empty, self._encoder = empty, encoder
        self._parts = PartWriter(store, lambda part: prefix + empty.object_name(part))

    def write(self, batch: pa.RecordBatch) -> None:
        """See :class:`.Transaction`."""
        if batch.num_rows:
            self._parts.write(self._encoder.messages(batch))

    def prepare(self) -> Json:
        """See :class:`.Transaction`."""
        checksums = tuple(part.checksum for part in self._parts.finish())
        prepared = msgspec.structs.replace(self._empty, checksums=checksums)
        return msgspec.to_builtins(prepared) if checksums else None
