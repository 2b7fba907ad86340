"""Arrow's file system for Azure, with the permissions that listing, reading and writing need.

Before Arrow lists, writes or deletes, it reads the access list of the container, to find out
whether the account has a hierarchical namespace. Such an account refuses that to a signature
without the permission ``e``. The Blob API serves both kinds of accounts alike, so those calls use
it directly. They use no SDK, because reading needs no extra.
"""

from __future__ import annotations

import errno
import hmac
import secrets
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from email.utils import formatdate, parsedate_to_datetime
from functools import cache
from http import HTTPStatus
from http.client import HTTPException
from typing import Any, Final, Self
from urllib.error import HTTPError
from urllib.parse import quote, unquote, urlencode, urlsplit
from urllib.request import Request, urlopen
from xml.etree import ElementTree

from pyarrow.fs import AzureFileSystem, FileInfo, FileSelector, FileType

from laminar.storage.cloud.azure_account import AzurePlace, arrow_options
from laminar.storage.cloud.environment import is_installed
from laminar.storage.cloud.tokens import azure_token

API_VERSION: Final = "2021-08-06"
TIMEOUT_S: Final = 30
BLOCK_BYTES: Final = 8 << 20
DELETIONS_AT_ONCE: Final = 16

_CONTENT_TYPE: Final = "application/octet-stream"

_untrusted_endpoints: set[str] = set()
"""Python and Arrow look for certificate authorities in different places."""


def is_usable(place: AzurePlace) -> bool:
    """False if only Arrow can look for credentials, or verify the certificate of the account."""
    has_credentials = place.key or place.token or is_installed("azure.identity")
    return bool(has_credentials) and place.url not in _untrusted_endpoints


class AzureFiles(AzureFileSystem):
    """Paths start with the container. Each method makes one attempt, and raises ``OSError``."""

    def __init__(self, account: AzurePlace) -> None:
        super().__init__(**arrow_options(account))
        self._account = account

    def get_file_info(self, paths_or_selector: Any) -> Any:
        """What is at one path, or the entries of a selector; if it is recursive, all blobs."""
        if not isinstance(selector := paths_or_selector, FileSelector):
            return self._info(paths_or_selector.rstrip("/"))
        folder = selector.base_dir.rstrip("/")
        try:
            found = self._list(folder, **({} if selector.recursive else {"delimiter": "/"}))
            entries = {(entry.path.rstrip("/"), entry.type): entry for entry in found}
        except FileNotFoundError:
            if not selector.allow_not_found:
                raise
            return []
        except _ConflictError:  # a hierarchical account lists nothing below a file
            if not self._info(folder).is_file:
                raise
            entries = {}
        if not (entries or selector.allow_not_found):
            raise FileNotFoundError(errno.ENOENT, "no such folder", folder)
        entries.pop((folder, FileType.Directory), None)
        return [
            entry if entry.is_file else FileInfo(path, kind)
            for (path, kind), entry in entries.items()
        ]

    def open_output_stream(self, path: str, *_: object, **__: object) -> Any:
        """A context manager to write to. The blob appears at its end, unless that is an error."""
        return _Upload(self, path)

    def delete_file(self, path: str) -> None:
        """Delete a blob, or an empty folder."""
        self.send("DELETE", path)

    def delete_dir(self, path: str) -> None:
        """Delete a folder with all that is in it."""

        def delete(name: str) -> None:
            with suppress(FileNotFoundError):
                self.delete_file(name)

        entries = list(self._list(path))
        files = [entry.path for entry in entries if entry.is_file]
        # No thread starts while the interpreter exits; the loop below then deletes the files.
        with suppress(RuntimeError), ThreadPoolExecutor(DELETIONS_AT_ONCE) as threads:
            list(threads.map(delete, files))
            files = []
        folders = sorted((entry.path for entry in entries if not entry.is_file), reverse=True)
        for name in (*files, *folders, path):
            delete(name)

    def _info(self, path: str) -> FileInfo:
        try:
            headers, _ = self.send("HEAD", path)
        except FileNotFoundError:
            with suppress(FileNotFoundError):
                if next(self._list(path, maxresults="1"), None):
                    return FileInfo(path, FileType.Directory)
            return FileInfo(path, FileType.NotFound)
        if headers.get("x-ms-meta-hdi_isfolder", "").lower() == "true":
            return FileInfo(path, FileType.Directory)
        return _file(path, headers["Content-Length"], headers["Last-Modified"])

    def _list(self, folder: str, **query: str) -> Iterator[FileInfo]:
        container, _, key = folder.partition("/")
        query |= {"restype": "container", "comp": "list", "include": "metadata"}
        query |= {"prefix": f"{key}/"} if key else {}
        while True:
            page = _parse_page(self.send("GET", container, query)[1])
            yield from (_entry(container, item) for item in page.iterfind("Blobs/*"))
            if not (marker := page.findtext("NextMarker")):  # even an empty page may have one
                return
            query["marker"] = marker

    def send(
        self, method: str, path: str, query: dict[str, str] | None = None, body: bytes | None = None
    ) -> tuple[Any, bytes]:
        """The headers and the body of the response to a request."""
        endpoint = self._account.url
        url, headers = _signed(self._account, method, f"{endpoint}/{quote(path)}", query, body)
        try:
            response = _transport()(url, method, body, headers)
        except OSError as error:
            if "CERTIFICATE_VERIFY_FAILED" in str(error):
                _untrusted_endpoints.add(endpoint)  # the next attempt is Arrow's
            raise
        if response.status >= HTTPStatus.MULTIPLE_CHOICES:
            code = response.headers.get("x-ms-error-code", "")
            kind = _ERRORS.get(response.status, OSError)
            raise kind(f"Azure Error: [{code}] {response.status} {response.reason}")
        return response.headers, response.data


@cache
def _transport() -> Callable[[str, str, bytes | None, dict[str, str]], Any]:
    """Each extra for object storage installs ``urllib3``, which keeps connections open."""
    if not is_installed("urllib3"):
        return _send_unpooled
    from laminar.storage.cloud.pooled_http import send

    return send


def _send_unpooled(url: str, method: str, body: bytes | None, headers: dict[str, str]) -> Any:
    request = Request(url, body, method=method)
    for name, value in headers.items():
        request.add_unredirected_header(name, value)
    try:
        try:
            response = urlopen(request, timeout=TIMEOUT_S)
        except HTTPError as refusal:
            response = refusal
        with response:
            response.data = response.read()
    except (OSError, HTTPException) as error:
        raise OSError(f"error sending request to {request.host}: {error}") from error
    return response


class _ConflictError(OSError):
    """The request does not fit what is at its path."""


_ERRORS: Final[dict[int, type[OSError]]] = {
    HTTPStatus.NOT_FOUND: FileNotFoundError,
    HTTPStatus.BAD_REQUEST: _ConflictError,
    HTTPStatus.CONFLICT: _ConflictError,
}


class _Upload:
    def __init__(self, files: AzureFiles, path: str) -> None:
        self._files, self._path = files, path
        self._buffer = bytearray()
        self._blocks: list[str] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is not None:
            return
        if not self._blocks:
            self._files.send("PUT", self._path, body=bytes(self._buffer))
            return
        self._send_block()
        blocks = "".join(f"<Latest>{block}</Latest>" for block in self._blocks)
        body = f'<?xml version="1.0" encoding="utf-8"?><BlockList>{blocks}</BlockList>'
        self._files.send("PUT", self._path, {"comp": "blocklist"}, body.encode())

    def write(self, data: bytes) -> None:
        self.flush()
        self._buffer += data

    def flush(self) -> None:
        if len(self._buffer) >= BLOCK_BYTES:
            self._send_block()

    def _send_block(self) -> None:
        if self._buffer:
            block = secrets.token_hex(16)  # which is also valid Base64
            query = {"comp": "block", "blockid": block}
            self._files.send("PUT", self._path, query, bytes(self._buffer))
            self._blocks.append(block)
            self._buffer.clear()


def _signed(
    account: AzurePlace, method: str, url: str, query: dict[str, str] | None, body: bytes | None
) -> tuple[str, dict[str, str]]:
    """The whole URL and the headers of a request, with the account's credentials."""
    query = query or {}
    headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": API_VERSION}
    if method == "PUT" and not query:
        headers["x-ms-blob-type"] = "BlockBlob"
    parameters = urlencode(query, quote_via=quote)
    if account.key:
        # The empty lines stand for the standard headers that these requests do not have.
        lines = [method, "", "", str(len(body or b"") or ""), "", _CONTENT_TYPE, *[""] * 6]
        lines += map(":".join, sorted(headers.items()))
        lines += [f"/{account.account}{urlsplit(url).path}", *map(":".join, sorted(query.items()))]
        digest = hmac.digest(_key_bytes(account.key), "\n".join(lines).encode(), "sha256")
        headers["Authorization"] = f"SharedKey {account.account}:{b64encode(digest).decode()}"
    elif account.token:
        parameters += "&" + quote(account.token.strip().removeprefix("?"), safe="%&=+/:,")
    else:
        headers["Authorization"] = f"Bearer {azure_token()}"
    headers["Content-Type"] = _CONTENT_TYPE
    return f"{url}?{parameters.lstrip('&')}".rstrip("?"), headers


def _key_bytes(key: str) -> bytes:
    try:
        return b64decode(key)
    except ValueError:
        raise OSError("the account key is not Base64: check AZURE_STORAGE_KEY") from None


def _parse_page(body: bytes) -> ElementTree.Element:
    """The page of a proxy must not pass for an empty listing."""
    with suppress(ElementTree.ParseError):
        if (page := ElementTree.fromstring(body)).tag == "EnumerationResults":
            return page
    raise OSError("the response body is not a listing")


def _entry(container: str, item: ElementTree.Element) -> FileInfo:
    name = item.findtext("Name", "")
    is_encoded = item.find("Name[@Encoded='true']") is not None  # it has characters that XML lacks
    path = f"{container}/{unquote(name) if is_encoded else name}"
    if (
        path.endswith("/")
        or item.findtext("Properties/ResourceType") == "directory"
        or item.findtext("Metadata/hdi_isfolder", "").lower() == "true"
    ):
        return FileInfo(path, FileType.Directory)
    size = item.findtext("Properties/Content-Length", "")
    return _file(path, size, item.findtext("Properties/Last-Modified", ""))


def _file(path: str, size: str, modified: str) -> FileInfo:
    modified_ns = int(parsedate_to_datetime(modified).timestamp()) * 10**9
    return FileInfo(path, FileType.File, size=int(size), mtime_ns=modified_ns)
