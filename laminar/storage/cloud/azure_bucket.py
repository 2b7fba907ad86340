"""An Azure Blob Storage container. An upload becomes visible when its blocks are committed."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import IO, Any, Final

from azure.core.exceptions import (
    AzureError,
    ClientAuthenticationError,
    HttpResponseError,
    ResourceNotFoundError,
    ServiceRequestError,
    ServiceResponseError,
)
from azure.storage.blob import BlobBlock, ContainerClient

from laminar.errors import StoreError
from laminar.storage.cloud.azure_account import DOMAIN, AzurePlace, azure_place
from laminar.storage.cloud.bucket import Upload

FIRST_RETRIES: Final = 1
FIRST_TIMEOUT_S: Final = 4
RETRIES: Final = 10
BACKOFF_BASE: Final = 1.35
"""Retry n waits this to the power of n, in seconds: about a minute in all."""
TIMEOUT_S: Final = 60
DELETIONS_AT_ONCE: Final = 32

ONLY_ONE: Final = "-"
"""A placeholder upload id: Azure has one upload per name, without an id."""


class AzureBucket:
    """See :class:`~laminar.storage.cloud.bucket.Bucket`."""

    def __init__(self, uri: str, *, known: bool) -> None:
        place = azure_place(uri)
        self._prefix = place.path and place.path + "/"
        self._display_name = f"az://{place.container}/{place.path}".rstrip("/")
        if not known:
            first = _connect(place, FIRST_RETRIES, FIRST_TIMEOUT_S)
            with self._failing():
                first.get_container_properties()
        self._container = _connect(place, RETRIES, TIMEOUT_S)

    def __str__(self) -> str:
        return self._display_name

    def names(self) -> Iterator[str]:
        """See :meth:`laminar.storage.cloud.bucket.Bucket.names`."""
        yield from self._list("metadata")

    def read(self, name: str) -> bytes:
        """See :meth:`laminar.storage.cloud.bucket.Bucket.read`."""
        with self._failing(name):
            content: bytes = self._blob(name).download_blob().readall()
        return content

    def write(self, name: str, data: bytes) -> None:
        """See :meth:`laminar.storage.cloud.bucket.Bucket.write`."""
        with self._failing(name):
            self._blob(name).upload_blob(data, overwrite=True)

    def delete(self, names: Iterable[str]) -> None:
        """See :meth:`laminar.storage.cloud.bucket.Bucket.delete`."""
        with ThreadPoolExecutor(DELETIONS_AT_ONCE) as threads:
            for _ in threads.map(self._delete, names):
                pass

    def begin(self, name: str) -> Upload:
        """See :meth:`laminar.storage.cloud.bucket.Bucket.begin`."""
        return Upload(name, ONLY_ONE)

    def send(self, upload: Upload, number: int, data: IO[bytes]) -> str:
        """See :meth:`laminar.storage.cloud.bucket.Bucket.send`."""
        block = f"{number:05}"
        with self._failing(upload.name):
            self._blob(upload.name).stage_block(block, data.read())
        return block

    def complete(self, upload: Upload, parts: Sequence[str]) -> None:
        """See :meth:`laminar.storage.cloud.bucket.Bucket.complete`."""
        with self._failing(upload.name):
            self._blob(upload.name).commit_block_list([BlobBlock(part) for part in parts])

    def abort(self, upload: Upload) -> None:
        """Do nothing: Azure deletes uncommitted blocks after a week."""

    def missing(self, uploads: Iterable[Upload]) -> Iterator[Upload]:
        """See :meth:`.Bucket.missing`."""
        found = set(self.uploads())
        return (upload for upload in uploads if upload not in found)

    def uploads(self) -> Iterator[Upload]:
        """See :meth:`laminar.storage.cloud.bucket.Bucket.uploads`."""
        there = set(self.names())
        for name in self._list("uncommittedblobs"):
            if name not in there:
                yield Upload(name, ONLY_ONE)

    def _list(self, include: str) -> Iterator[str]:
        with self._failing():
            for blob in self._container.list_blobs(self._prefix, include=[include]):
                if (blob.metadata or {}).get("hdi_isfolder") != "true":
                    yield blob.name.removeprefix(self._prefix)

    def _delete(self, name: str) -> None:
        with self._failing(name):
            try:
                self._blob(name).delete_blob()
            except ResourceNotFoundError:
                return

    def _blob(self, name: str) -> Any:
        return self._container.get_blob_client(self._prefix + name)

    @contextmanager
    def _failing(self, name: str | None = None) -> Iterator[None]:
        try:
            yield
        except AzureError as error:
            where = self._display_name if name is None else f"{self._display_name}/{name}"
            raise StoreError(f"{where}: {_reason(error)}") from error


def _connect(place: AzurePlace, retries: int, timeout_s: int) -> Any:
    url = place.endpoint or f"https://{place.account}.blob{DOMAIN}"
    credential: Any = place.key or place.token
    if credential is None:
        from azure.identity import DefaultAzureCredential

        credential = DefaultAzureCredential()
    elif place.key:
        credential = {"account_name": place.account, "account_key": place.key}
    return ContainerClient(
        url,
        place.container,
        credential=credential,
        retry_total=retries,
        # Each kind of failure has a limit of its own, which is 3 unless it is set.
        retry_connect=retries,
        retry_read=retries,
        retry_status=retries,
        # The default backoff, 15 s + 3^n, would make ten retries last a day.
        initial_backoff=0,
        increment_base=BACKOFF_BASE,
        random_jitter_range=1,
        connection_timeout=min(timeout_s, 10),
        read_timeout=timeout_s,
    )


def _reason(error: AzureError) -> str:
    if isinstance(error, ClientAuthenticationError):
        return "access denied: set AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN, or run az login"
    if isinstance(error, ServiceRequestError | ServiceResponseError):
        return "no response: check the network and the account name"
    if isinstance(error, HttpResponseError) and error.reason:
        return error.reason
    return str(error).splitlines()[0]
