"""An Azure Blob Storage container. An upload becomes visible when its blocks are committed."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import IO, Any, Final, TypeVar

from azure.core.exceptions import (
    AzureError,
    ClientAuthenticationError,
    DecodeError,
    HttpResponseError,
    IncompleteReadError,
    ResourceNotFoundError,
    ServiceRequestError,
    ServiceResponseError,
)
from azure.storage.blob import BlobBlock, ContainerClient

from laminar.errors import NotFoundError, StoreError
from laminar.storage.cloud.azure_account import AzurePlace, azure_place
from laminar.storage.cloud.bucket import Upload
from laminar.storage.cloud.failures import AZURE_REMEDY, Failure, by_response
from laminar.storage.cloud.obstore_clients import response_wait_s
from laminar.storage.cloud.request_threads import all_results
from laminar.storage.cloud.retries import mark_reached, with_retries

T = TypeVar("T")

FIRST_TIMEOUT_S: Final = 4
TIMEOUT_S: Final = 60
ONLY_ONE: Final = "-"
"""A placeholder upload id: Azure has one upload per name, without an id."""


class AzureBucket:
    """See :class:`~laminar.storage.cloud.bucket.Bucket`."""

    def __init__(self, uri: str, *, known: bool) -> None:
        self._uri, place = uri, azure_place(uri)
        self._prefix = place.path and place.path + "/"
        self._display_name = f"az://{place.container}/{place.path}".rstrip("/")
        if known:
            mark_reached(uri)
        else:
            # A signature for one container never permits reading that container's properties.
            first = partial(_connect(place, FIRST_TIMEOUT_S).list_blobs, results_per_page=1)
            self._call(lambda: next(first(self._prefix).by_page()))
        self._container = _connect(place, TIMEOUT_S)

    def __str__(self) -> str:
        return self._display_name

    def names(self, prefix: str = "") -> Iterator[str]:
        yield from self._list("metadata", prefix)

    def read(self, name: str, offsets: range | None = None) -> bytes:
        bounds = (offsets.start, len(offsets)) if offsets else ()

        def attempt() -> Any:
            try:
                return self._blob(name).download_blob(*bounds).readall()
            except HttpResponseError as error:
                if error.status_code == HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE:
                    return b""
                raise

        content: bytes = self._call(attempt, name)
        return content

    def write(self, name: str, data: bytes) -> None:
        self._upload(partial(self._blob(name).upload_blob, overwrite=True), name, data)

    def delete(self, names: Iterable[str]) -> None:
        all_results(lambda name: self._call(partial(self._delete, name), name), names)

    def begin(self, name: str) -> Upload:
        return Upload(name, ONLY_ONE)

    def send(self, upload: Upload, number: int, data: IO[bytes]) -> str:
        block = f"{number:05}"
        self._upload(partial(self._blob(upload.name).stage_block, block), upload.name, data.read())
        return block

    def complete(self, upload: Upload, parts: Sequence[str]) -> None:
        blocks = [BlobBlock(part) for part in parts]
        self._call(partial(self._blob(upload.name).commit_block_list, blocks), upload.name)

    def abort(self, upload: Upload) -> None:
        """Do nothing: Azure deletes uncommitted blocks after a week."""

    def revoke(self, upload: Upload) -> None:
        """A commit discards the blocks that it does not list."""
        self.complete(upload, [])

    def missing(self, uploads: Iterable[Upload]) -> Iterator[Upload]:
        found = set(self.uploads())
        return (upload for upload in uploads if upload not in found)

    def uploads(self) -> Iterator[Upload]:
        there = set(self.names())
        for name in self._list("uncommittedblobs"):
            if name not in there:
                yield Upload(name, ONLY_ONE)

    def _list(self, include: str, prefix: str = "") -> Iterator[str]:
        def page(token: str | None) -> tuple[list[Any], str | None]:
            listing = self._container.list_blobs(self._prefix + prefix, include=[include])
            pages = listing.by_page(token)
            return list(next(pages)), pages.continuation_token

        token = None
        while True:
            blobs, token = self._call(partial(page, token))
            for blob in blobs:
                if (blob.metadata or {}).get("hdi_isfolder") != "true":
                    yield blob.name.removeprefix(self._prefix)
            if not token:
                return

    def _delete(self, name: str) -> None:
        with suppress(ResourceNotFoundError):
            self._blob(name).delete_blob()

    def _blob(self, name: str) -> Any:
        return self._container.get_blob_client(self._prefix + name)

    def _upload(self, request: Callable[..., object], name: str, data: bytes) -> None:
        """The SDK sends a body in one piece, within the timeout for connecting."""
        self._call(partial(request, data, connection_timeout=response_wait_s(len(data))), name)

    def _call(self, request: Callable[[], T], name: str | None = None) -> T:
        try:
            return with_retries(self._uri, request, _failure)
        except AzureError as error:
            where = self._display_name if name is None else f"{self._display_name}/{name}"
            if getattr(error, "error_code", None) == "BlobNotFound":
                raise NotFoundError(f"{where}: there is no such object") from error
            raise StoreError(f"{where}: {_reason(error)}") from error


def _connect(place: AzurePlace, timeout_s: int) -> Any:
    credential: Any = place.key or place.token
    if credential is None:
        from azure.identity import DefaultAzureCredential

        credential = DefaultAzureCredential()
    elif place.key:
        credential = {"account_name": place.account, "account_key": place.key}
    return ContainerClient(
        place.url,
        place.container,
        credential=credential,
        retry_total=0,
        connection_timeout=min(timeout_s, 10),
        read_timeout=timeout_s,
    )


def _failure(error: Exception) -> Failure | None:
    if isinstance(
        error, ServiceRequestError | ServiceResponseError | IncompleteReadError | DecodeError
    ):
        return Failure.UNREACHABLE
    if not isinstance(error, HttpResponseError):
        return None
    return by_response(error.status_code, None) if error.status_code else Failure.UNREACHABLE


def _reason(error: AzureError) -> str:
    is_forbidden = getattr(error, "status_code", None) == HTTPStatus.FORBIDDEN
    if is_forbidden or isinstance(error, ClientAuthenticationError):
        return f"access denied: {AZURE_REMEDY}"
    if isinstance(error, ServiceRequestError | ServiceResponseError):
        return "no response: check the network and the account name"
    if isinstance(error, HttpResponseError) and error.reason:
        return error.reason
    return str(error).splitlines()[0]
