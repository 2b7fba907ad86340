"""Objects in a bucket, through the service's SDK, for a fork that cannot use ``obstore``."""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa

from laminar.errors import CorruptObjectError
from laminar.storage.cloud.buckets import open_bucket
from laminar.storage.store import Data, parts_of


class BucketStore:
    """The methods of :class:`~.object_store.ObjectStore` that stored shuffle output uses."""

    def __init__(self, uri: str) -> None:
        self._bucket = open_bucket(uri, known=True)

    def write(self, name: str, data: Data | Sequence[Data]) -> None:
        """Store ``data`` as ``name``, which must have one writer."""
        self._bucket.write(name, b"".join(parts_of(data)))

    def read(self, name: str, start: int, size: int) -> pa.Buffer:
        """See :meth:`laminar.storage.store.Store.read`."""
        content = self._bucket.read(name, range(start, start + size))
        if len(content) != size:
            raise CorruptObjectError(
                f"{self._bucket}/{name} is truncated: it has fewer than {start + size:,} bytes"
            )
        return pa.py_buffer(content)

    def names(self, prefix: str) -> list[str]:
        """See :meth:`laminar.storage.store.Store.names`."""
        return sorted(self._bucket.names(prefix))

    def delete_all(self, names: Sequence[str]) -> None:
        """Delete those of ``names`` that exist."""
        self._bucket.delete(names)
