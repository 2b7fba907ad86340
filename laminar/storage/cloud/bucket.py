"""The interface of a bucket in which large objects are made by one process and shown by another.

Every service takes a large object in parts, and makes an object of them only when it is told to, by
whoever knows the upload. So those who upload need not be the one who decides.

Calls block, and may be made by several threads at a time.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import count, repeat
from typing import IO, Final, Protocol
from urllib.parse import urlsplit

from laminar.errors import ConfigError
from laminar.storage.cloud.aws_settings import ENDPOINT, aws_settings
from laminar.storage.cloud.azure_account import SCHEMES as AZURE_SCHEMES

PART_BYTES: Final = 8 << 20
"""Services want 5 MiB at least of every part but the last, and have 10,000 parts at most."""

PARTS_ALIKE: Final = 1_000
"""After so many, parts are larger: an object has up to 430 GiB."""


R2_PART_BYTES: Final = 44 << 20
"""Cloudflare R2 requires parts of equal size; this one allows objects as large as elsewhere."""


def part_sizes(uri: str) -> Iterator[int]:
    """The size of each part of an upload to ``uri``; the last part may be smaller."""
    host = urlsplit(aws_settings(uri).get(ENDPOINT, "")).hostname or ""
    if host.endswith(".r2.cloudflarestorage.com"):
        return repeat(R2_PART_BYTES)
    return (PART_BYTES * (1 + number // PARTS_ALIKE) for number in count(1))


@dataclass(frozen=True, slots=True)
class Upload:
    """An object that is not one yet."""

    name: str
    id: str


class Bucket(Protocol):
    """Objects and uploads below a prefix; names are what follows it.

    Every method raises :class:`~laminar.errors.StoreError` when the service fails, once
    repetitions do not help either.
    """

    def names(self) -> Iterator[str]:
        """Of all objects, in order."""

    def read(self, name: str) -> bytes:
        """The content of a small object."""

    def write(self, name: str, data: bytes) -> None:
        """Have a small object, whatever was there before."""

    def delete(self, names: Iterable[str]) -> None:
        """Delete objects, those that are there."""

    def begin(self, name: str) -> Upload:
        """Begin an upload; nobody sees it."""

    def send(self, upload: Upload, number: int, data: IO[bytes]) -> str:
        """Upload a part; they count from 1. Returns what :meth:`complete` wants to know of it."""

    def complete(self, upload: Upload, parts: Sequence[str]) -> None:
        """Make an object of all parts. Doing so again changes nothing."""

    def abort(self, upload: Upload) -> None:
        """Delete the parts of an upload, if it is there."""

    def missing(self, uploads: Iterable[Upload]) -> Iterator[Upload]:
        """Those of ``uploads`` that are no longer in progress."""

    def uploads(self) -> Iterator[Upload]:
        """All that have begun and were neither completed nor aborted."""


def without_password(text: str) -> str:
    """``text`` without the credentials of the URIs in it."""
    return re.sub(r"//[^/@\s]*:[^/@\s]*@", "//", text)


def open_bucket(uri: str, *, known: bool = False) -> Bucket:
    """The bucket of ``s3://bucket/prefix``, or one of ``gs://`` or ``az://``.

    It is asked whether it is there, unless that is ``known``. Raises
    :class:`~laminar.errors.ConfigError` for another scheme or a package that is missing, and
    :class:`~laminar.errors.StoreError`, within seconds, when there is no such bucket or no access.
    """
    scheme = uri.partition("://")[0].lower()
    extra = "azure" if scheme in AZURE_SCHEMES else "objects"
    try:
        if scheme in ("s3", "s3a"):
            from laminar.storage.cloud.s3_bucket import S3Bucket

            return S3Bucket(uri, known=known)
        if scheme in ("gs", "gcs"):
            from laminar.storage.cloud.gcs_bucket import GcsBucket

            return GcsBucket(uri, known=known)
        if scheme in AZURE_SCHEMES:
            from laminar.storage.cloud.azure_bucket import AzureBucket

            return AzureBucket(uri, known=known)
    except ImportError as error:
        raise ConfigError(
            f"{uri} requires {error.name}: pip install 'laminar-fabric[{extra}]'"
        ) from error
    raise ConfigError(f"{uri}: unsupported URI scheme for output")
