"""An object store in a bucket: S3 or a compatible service, Google Cloud Storage or Azure.

``create`` uses a conditional put (if absent), which the service enforces.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar
from uuid import uuid4

import pyarrow as pa

from laminar.errors import ConfigError, CorruptObjectError, NotFoundError, StoreError
from laminar.storage.cloud.clients import BUCKET_SCHEMES, open_obstore, token_provider
from laminar.storage.cloud.failures import Failure, by_words, is_beyond_end, with_remedy
from laminar.storage.cloud.obstore_clients import for_upload, response_wait_s
from laminar.storage.cloud.request_threads import all_results
from laminar.storage.cloud.retries import mark_reached, with_retries
from laminar.storage.store import Data, check_name, check_same, parts_of
from laminar.support.redaction import without_secrets

T = TypeVar("T")


class _ConflictError(OSError):
    """A conditional put has lost to a request that left no object, as with S3's 409."""


class ObjectStore:
    """A store in an S3, GCS or Azure bucket.

    ``bucket`` is a URL such as ``s3://bucket/folder``, with region and credentials from the
    environment or the profile, or a store of ``obstore``. :meth:`create` requires
    conditional writes. Raises :class:`~laminar.errors.ConfigError` for an invalid URL.
    """

    def __init__(self, bucket: str | Any) -> None:
        import obstore

        self._api: Any = obstore
        self._exists: type[Exception] = obstore.exceptions.AlreadyExistsError
        self._failed: tuple[type[Exception], ...] = (obstore.exceptions.BaseError, OSError)
        self._display_name = without_secrets(str(bucket)).rstrip("/")
        self._uri = bucket if isinstance(bucket, str) else f"obstore://{uuid4().hex}"
        self._fetch_token = token_provider(self._uri)
        self._is_reached = False
        """A copy in a worker knows by this that the address is right."""
        if isinstance(bucket, str):
            try:
                bucket = open_obstore(bucket)
            except obstore.exceptions.BaseError as error:
                raise ConfigError(
                    f"{self._display_name} is not a valid store: {_first_line(error)}"
                ) from None  # its other lines list the parts of the URI, with the password
        self._bucket: Any = bucket
        self._uploaders: dict[float, Any] = {response_wait_s(0): bucket}
        """The clients, by how long they wait for a response."""

    def __str__(self) -> str:
        return self._display_name

    def create(self, name: str, data: Data | Sequence[Data]) -> None:
        """See :meth:`laminar.storage.store.Store.create`."""
        parts = [memoryview(part).cast("B") for part in parts_of(data)]
        self._call("write", check_name(name), partial(self._put_if_absent, name, parts))

    def write(self, name: str, data: Data | Sequence[Data]) -> None:
        """Like :meth:`create` for a name that has one writer, which needs no condition."""
        parts = [memoryview(part).cast("B") for part in parts_of(data)]
        self._call("write", check_name(name), partial(self._put, name, parts, "overwrite"))

    def _put(self, name: str, parts: list[memoryview], mode: str) -> None:
        # A multipart upload cannot be conditional, and a killed writer would leave its parts.
        uploader = self._uploader(sum(map(len, parts)))
        self._api.put(uploader, name, parts, mode=mode, use_multipart=False)

    def _uploader(self, size: int) -> Any:
        if not self._uri.lower().startswith(BUCKET_SCHEMES):  # it has the caller's timeouts
            return self._bucket
        wait_s = response_wait_s(size)
        if wait_s not in self._uploaders:
            self._uploaders[wait_s] = for_upload(self._bucket, size)
        return self._uploaders[wait_s]

    def _put_if_absent(self, name: str, parts: list[memoryview]) -> None:
        try:
            self._put(name, parts, "create")
        except self._exists:  # obstore raises this for both 409 and 412
            try:
                stored = self.read(name)
            except NotFoundError:
                raise _ConflictError(
                    "it conflicts with concurrent requests; check that only one job uses this store"
                ) from None
            # This call may have written it, if the first response was lost.
            check_same(f"{self}/{name}", stored, parts)

    def read(self, name: str, start: int = 0, size: int | None = None) -> pa.Buffer:
        """See :meth:`laminar.storage.store.Store.read`."""
        options: dict[str, object] = {}
        if size is not None:
            options["range"] = (start, start + size)
        elif start:
            options["range"] = {"offset": start}
        get = partial(self._api.get, self._bucket, check_name(name), options=options)
        try:
            content = pa.py_buffer(self._call("read", name, lambda: get().bytes()))
        except StoreError as error:
            if size is None or not is_beyond_end(error.__cause__):
                raise
            raise CorruptObjectError(
                f"{self}/{name} is truncated: it ends before byte {start:,}"
            ) from error
        if size is not None and len(content) < size:
            raise CorruptObjectError(
                f"{self}/{name} is truncated: it has {start + len(content):,} bytes, not the "
                f"{start + size:,} or more that were written"
            )
        return content

    def names(self, prefix: str = "") -> list[str]:
        """See :meth:`laminar.storage.store.Store.names`."""
        within = prefix.rpartition("/")[0]  # obstore lists folders, not prefixes
        listing = partial(self._api.list, self._bucket, prefix=within or None)
        entries = self._call("list", within, lambda: listing().collect())
        return sorted(entry["path"] for entry in entries if entry["path"].startswith(prefix))

    def delete(self, name: str) -> None:
        """See :meth:`laminar.storage.store.Store.delete`."""
        with suppress(NotFoundError):  # some services report a missing object as an error
            self._call("delete", check_name(name), partial(self._api.delete, self._bucket, name))

    def delete_all(self, names: Sequence[str]) -> None:
        """Delete those of ``names`` that exist, with few requests where the service allows."""
        if not names:
            return
        delete = partial(self._api.delete, self._bucket, list(map(check_name, names)))
        try:
            self._call("delete", names[0], delete)
        except NotFoundError:  # which has stopped the deletion of the others
            all_results(self.delete, names)

    def _call(self, action: str, name: str, request: Callable[[], T]) -> T:
        def attempt() -> T:
            if self._fetch_token:
                self._fetch_token()
            return request()

        if self._is_reached:
            mark_reached(self._uri)
        try:
            result = with_retries(self._uri, attempt, _failure)
        except FileNotFoundError as error:
            raise NotFoundError(f"{self}/{name} does not exist") from error
        except self._failed as error:
            raise StoreError(f"cannot {action} {self}/{name}: {_first_line(error)}") from error
        self._is_reached = True
        return result


def _failure(error: Exception) -> Failure | None:
    return Failure.BUSY if isinstance(error, _ConflictError) else by_words(error)


def _first_line(error: Exception) -> str:
    """The error message, without the debugging output that ``obstore`` appends."""
    return with_remedy(str(error).partition("\n")[0], error)
