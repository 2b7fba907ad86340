"""An object store in a bucket: S3 or a compatible service, Google Cloud Storage or Azure.

Objects are created with a conditional put (if absent), which the service enforces. ``obstore``
makes the requests, and retries those that were throttled or could not connect. It does not retry a
put or delete that got no response, as it cannot know that this is safe; this module does.
"""

from __future__ import annotations

import random
import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

import pyarrow as pa

from laminar.backoff import backoff_s
from laminar.errors import ConfigError, CorruptObjectError, NotFoundError, StoreError
from laminar.extras import install_command
from laminar.redaction import without_secrets
from laminar.storage.cloud.clients import open_obstore
from laminar.storage.store import Data, check_name, check_same, parts_of

ATTEMPTS_MAX: Final = 8
"""Of a conditional put or a delete."""
BACKOFF_S: Final = (0.1, 3.2)
"""The first and the longest pause between attempts."""

_NO_RESPONSE: Final = re.compile(r"HttpError \{\s*kind: (Interrupted|Timeout|Unknown)\b")
"""``obstore`` has one exception class for these and all other failures."""


class ObjectStore:
    """A store in an S3, GCS or Azure bucket. Requires the ``objects`` extra.

    ``bucket`` is a URL such as ``s3://bucket/folder``, with region and credentials from the
    environment or the profile, or a store of ``obstore``. The service must support
    conditional writes. Raises :class:`~laminar.errors.ConfigError` for an invalid URL.
    """

    def __init__(self, bucket: str | Any) -> None:
        try:
            import obstore
            from obstore.exceptions import AlreadyExistsError, BaseError
        except ImportError as error:
            raise ConfigError(f"{bucket} requires obstore: {install_command('objects')}") from error
        self._api: Any = obstore
        self._exists: type[Exception] = AlreadyExistsError
        self._failed: tuple[type[Exception], ...] = (BaseError, OSError)
        self._display_name = without_secrets(str(bucket)).rstrip("/")
        if isinstance(bucket, str):
            try:
                bucket = open_obstore(bucket)
            except BaseError as error:
                raise ConfigError(
                    f"{self._display_name} is not a valid store: {_first_line(error)}"
                ) from error
        self._bucket: Any = bucket

    def __str__(self) -> str:
        return self._display_name

    def create(self, name: str, data: Data | Sequence[Data]) -> None:
        """See :meth:`laminar.storage.store.Store.create`."""
        parts = [memoryview(part).cast("B") for part in parts_of(data)]
        self._retry("write", check_name(name), lambda: self._put_if_absent(name, parts))

    def _retry(self, action: str, name: str, attempt: Callable[[], bool]) -> None:
        """Call the idempotent ``attempt`` again while it returns False or gets no response."""
        with self._failing_as(action, name):
            for number in range(ATTEMPTS_MAX):
                if number:
                    time.sleep(backoff_s(number - 1, *BACKOFF_S, random.Random()))
                try:
                    if attempt():
                        return
                except self._failed as error:
                    if number + 1 == ATTEMPTS_MAX or not _NO_RESPONSE.search(str(error)):
                        raise
        raise StoreError(
            f"cannot {action} {self}/{name}: {ATTEMPTS_MAX} attempts conflicted with "
            "concurrent requests; check that only one job uses this store"
        )

    def _put_if_absent(self, name: str, parts: list[memoryview]) -> bool:
        """False after a conflict that left no object, such as S3's 409."""
        try:
            # A multipart upload cannot be conditional.
            self._api.put(self._bucket, name, parts, mode="create", use_multipart=False)
        except self._exists:  # obstore raises this for both 409 and 412
            try:
                stored = self.read(name)
            except NotFoundError:
                return False
            # This call may have written it, if the first response was lost.
            check_same(f"{self}/{name}", stored, parts)
        return True

    def read(self, name: str, start: int = 0, size: int | None = None) -> pa.Buffer:
        """See :meth:`laminar.storage.store.Store.read`."""
        options: dict[str, object] = {}
        if size is not None:
            options["range"] = (start, start + size)
        elif start:
            options["range"] = {"offset": start}
        with self._failing_as("read", check_name(name)):
            content = pa.py_buffer(self._api.get(self._bucket, name, options=options).bytes())
        if size is not None and len(content) < size:
            raise CorruptObjectError(
                f"{self}/{name} is truncated: it has {start + len(content):,} bytes, not the "
                f"{start + size:,} or more that were written"
            )
        return content

    def names(self, prefix: str = "") -> list[str]:
        """See :meth:`laminar.storage.store.Store.names`."""
        within = prefix.rpartition("/")[0]  # obstore lists folders, not prefixes
        with self._failing_as("list", within):
            entries = self._api.list(self._bucket, prefix=within or None).collect()
        return sorted(entry["path"] for entry in entries if entry["path"].startswith(prefix))

    def delete(self, name: str) -> None:
        """See :meth:`laminar.storage.store.Store.delete`."""

        def attempt() -> bool:
            with suppress(FileNotFoundError):  # some services report a missing object as an error
                self._api.delete(self._bucket, name)
            return True

        self._retry("delete", check_name(name), attempt)

    @contextmanager
    def _failing_as(self, action: str, name: str) -> Iterator[None]:
        try:
            yield
        except FileNotFoundError as error:
            raise NotFoundError(f"{self}/{name} does not exist") from error
        except self._failed as error:
            raise StoreError(f"cannot {action} {self}/{name}: {_first_line(error)}") from error


def _first_line(error: Exception) -> str:
    """The error message, without the debugging output that ``obstore`` appends."""
    return str(error).partition("\n")[0]
