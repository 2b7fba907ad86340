"""The blobs of an Azure container, through ``obstore``, with the least permissions.

A fork may have to call this in a new interpreter, so it does not import Arrow.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path, PurePosixPath
from typing import Any, Final, NamedTuple, TypeVar

from laminar.storage.cloud.obstore_clients import CLIENTS_MAX, NO_RETRIES, client, client_options

T = TypeVar("T")

API_VERSION: Final = "2021-08-06"
BLOCK_BYTES: Final = 32 << 20

_STATUS: Final = re.compile(r"status code: (\d{3}[\w ]*)|\(code: (\d{3})\)")
_CODE: Final = re.compile(r"<Code>(\w+)</Code>")
_REFUSED_KEY: Final = re.compile(r'Path (".*?")')
_QUERY: Final = re.compile(r"\?\S+")


class ConflictError(OSError):
    """The request does not fit what is at its key."""


_ERRORS: Final = {"404": FileNotFoundError, "400": ConflictError, "409": ConflictError}


class Entry(NamedTuple):
    """A blob, or a folder, which has no size."""

    key: str
    size: int | None = None
    modified_ns: int | None = None


@dataclass(frozen=True, slots=True)
class Container:
    """``config`` is the result of :func:`.azure_config`. Call methods through :func:`attempt`."""

    name: str
    config: dict[str, str] = field(repr=False)

    def entry(self, key: str) -> Entry | None:
        """What is at ``key``, if anything."""
        with suppress(FileNotFoundError):
            return self._head(key)
        with suppress(FileNotFoundError):  # the container is missing
            if attempt(next, self._store().list(key, chunk_size=1), None):
                return Entry(key)
        return None

    def children(self, key: str) -> list[Entry]:
        """The entries directly in a folder."""
        page = self._store().list_with_delimiter(key)
        folders = page["common_prefixes"]
        return [*map(Entry, folders), *self._files(page["objects"], set(folders))]

    def files(self, key: str) -> list[Entry]:
        """All blobs below a folder."""
        blobs = self._store().list(key).collect()
        parents = {blob["path"].rpartition("/")[0] for blob in blobs}
        folders = {str(path) for parent in parents for path in PurePosixPath(parent, "_").parents}
        return self._files(blobs, folders)

    def put(self, key: str, file: Path) -> None:
        """Create or replace a blob, which appears whole or not at all."""
        store = self._store(min(file.stat().st_size, BLOCK_BYTES))
        store.put(key, file, chunk_size=BLOCK_BYTES, max_concurrency=1)

    def delete(self, keys: str | list[str]) -> None:
        """Delete blobs, or empty folders."""
        # The client for Azure sends a batch even for one key, and a batch needs a permission for
        # the whole container. Only an account key is sure to have it.
        if "account_key" in self.config:
            self._store().delete(keys)
        else:
            signature = self.config.get("sas_key", "").strip().removeprefix("?")
            url = f"{self.config['endpoint']}/{self.name}?{signature}".removesuffix("?")
            _http_client(url, self.config.get("token")).delete(keys)

    def delete_folder(self, key: str) -> None:
        """Delete a folder with all that is in it. A hierarchical account needs it emptied first."""
        page = self._store().list_with_delimiter(key)
        for folder in page["common_prefixes"]:
            self.delete_folder(folder)
        left, keys = [key], [blob["path"] for blob in page["objects"]]
        try:
            self.delete(keys)
        except FileNotFoundError:  # which has stopped the deletion of the others
            left = [*keys, key]
        for name in left:
            with suppress(FileNotFoundError):
                self.delete(name)

    def _head(self, key: str) -> Entry:
        try:
            response = self._store().get(key, options={"head": True})
        except FileNotFoundError as error:
            if "x-ms-resource-type: directory" not in str(error):
                raise
            return Entry(key)
        is_folder = response.attributes.get("hdi_isfolder", "").lower() == "true"
        return Entry(key) if is_folder else _file(response.meta)

    def _files(self, blobs: list[Any], folders: set[str]) -> list[Entry]:
        """A listing shows the placeholder of a folder like an empty blob."""

        def is_placeholder(key: str) -> bool:
            name = key.rpartition("/")[2]
            if key in folders or name.startswith(("_", ".")):  # hidden names need no request
                return key in folders
            with suppress(FileNotFoundError):  # its real key ends in a slash
                return self._head(key).size is None
            return True

        return [_file(blob) for blob in blobs if blob["size"] or not is_placeholder(blob["path"])]

    def _store(self, sent_bytes: int = 0) -> Any:
        options = client_options(self.config["endpoint"], sent_bytes)
        return client(f"az://{self.name}", self.config, options)


def attempt(method: Callable[..., T], *arguments: object) -> T:
    """Call a method of a :class:`Container`. Raises ``OSError``, which shows no credentials."""
    from obstore import exceptions

    try:
        return method(*arguments)
    except (exceptions.InvalidPathError, ValueError) as error:  # also for one key of a listing
        key = found[1] if (found := _REFUSED_KEY.search(str(error))) else "a blob"
        raise OSError(f"the name of {key} has `//` or a control character: rename it") from None
    except (exceptions.BaseError, FileNotFoundError) as error:
        raise _translated(str(error)) from None


def _translated(text: str) -> OSError:
    """In Arrow's words. Those of ``obstore`` can quote a signature, or a key like a status."""
    if found := _STATUS.search(text):
        status, code = found[1] or found[2], _CODE.search(text)
        kind = _ERRORS.get(status[:3], OSError)
        return kind(f"Azure Error: [{code[1] if code else ''}] {status}")
    if "invalid list response" in text:  # such as the page of a proxy
        return OSError("the response body is not a listing")
    if "InvalidAccessKey" in text:
        return OSError("the account key is not Base64: check AZURE_STORAGE_KEY")
    return OSError(_QUERY.sub("", text))


@lru_cache(CLIENTS_MAX)
def _http_client(url: str, token: str | None) -> Any:
    import obstore

    headers = {"x-ms-version": API_VERSION}
    if token:
        headers["authorization"] = f"Bearer {token}"
    options = client_options(url) | {"default_headers": headers}
    return obstore.store.HTTPStore(url, client_options=options, retry_config=NO_RETRIES)


def _file(metadata: Any) -> Entry:
    modified_ns = int(metadata["last_modified"].timestamp()) * 10**9
    return Entry(metadata["path"], metadata["size"], modified_ns)
