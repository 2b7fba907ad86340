"""The bucket interface: multipart uploads that one process writes and another completes.

Every service accepts a large object in parts, and publishes it only when a client that knows the
upload completes it. The uploaders therefore need not be the committer.

Calls block, and are thread-safe.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import count, repeat
from typing import IO, Final, Protocol
from urllib.parse import urlsplit

from laminar.storage.cloud.aws_settings import ENDPOINT, aws_settings

PART_BYTES: Final = 8 << 20
"""Services require at least 5 MiB for every part but the last, and allow at most 10,000 parts."""

PARTS_PER_SIZE: Final = 1_000
"""The part size grows after each run of this many parts, which allows objects of 430 GiB."""


R2_PART_BYTES: Final = 44 << 20
"""Cloudflare R2 requires parts of equal size; this one allows objects as large as elsewhere."""


def part_sizes(uri: str) -> Iterator[int]:
    """The size of each part of an upload to ``uri``; the last part may be smaller."""
    host = urlsplit(aws_settings(uri).get(ENDPOINT, "")).hostname or ""
    if host.endswith(".r2.cloudflarestorage.com"):
        return repeat(R2_PART_BYTES)
    return (PART_BYTES * (1 + number // PARTS_PER_SIZE) for number in count(1))


@dataclass(frozen=True, slots=True)
class Upload:
    """A multipart upload in progress."""

    name: str
    id: str


class Bucket(Protocol):
    """Objects and uploads under a prefix; names are relative to it.

    Every method raises :class:`~laminar.errors.StoreError` if the service still fails after
    retries.
    """

    def names(self, prefix: str = "") -> Iterator[str]:
        """List the names that start with ``prefix``. Most services sort them."""

    def read(self, name: str, offsets: range | None = None) -> bytes:
        """The content of a small object, or those of its ``offsets`` that the object has.

        Raises :class:`~laminar.errors.NotFoundError` only if the service says that the bucket has
        no such object.
        """

    def write(self, name: str, data: bytes) -> None:
        """Write a small object, replacing any existing one."""

    def delete(self, names: Iterable[str]) -> None:
        """Delete objects, ignoring missing ones."""

    def begin(self, name: str) -> Upload:
        """Begin an upload, which is invisible until it is completed."""

    def send(self, upload: Upload, number: int, data: IO[bytes]) -> str:
        """Upload a part, numbered from 1. Returns the part's token for :meth:`complete`."""

    def complete(self, upload: Upload, parts: Sequence[str]) -> None:
        """Assemble the parts into an object. Idempotent."""

    def abort(self, upload: Upload) -> None:
        """Delete the parts of an upload, if it exists."""

    def revoke(self, upload: Upload) -> None:
        """Make sure that no client completes an upload. That can leave an empty object."""

    def missing(self, uploads: Iterable[Upload]) -> Iterator[Upload]:
        """The ``uploads`` that are no longer in progress."""

    def uploads(self) -> Iterator[Upload]:
        """List the uploads that were neither completed nor aborted."""
