"""A bucket of S3 or an S3-compatible service.

``botocore`` resolves the credentials, endpoint and region in the standard way, signs requests, and
retries those that were throttled or got no response.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import IO, Any, Final
from urllib.parse import SplitResult, unquote, urlsplit

from botocore import exceptions
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from laminar.errors import StoreError
from laminar.storage.cloud.aws_session import new_session
from laminar.storage.cloud.aws_settings import endpoint_of
from laminar.storage.cloud.bucket import Upload

CONNECTIONS: Final = 32
FIRST_ATTEMPTS: Final = 2
FIRST_TIMEOUT_S: Final = 4
"""The first request fails fast if the service is unreachable."""

ATTEMPTS: Final = 10
TIMEOUT_S: Final = 60
"""Once the service has responded, a throttled request is retried for about a minute."""

DELETED_AT_ONCE: Final = 1000

READ_BYTES: Final = 1 << 20

REASONS: Final = {
    "AccessDenied": "access denied",
    "403": "access denied",
    "404": "there is no such bucket",
    "NoSuchBucket": "there is no such bucket",
    "InvalidAccessKeyId": "unknown access key",
    "SignatureDoesNotMatch": "the secret key is wrong",
    "ExpiredToken": "the credentials have expired",
    "SlowDown": "the service is too busy",
    "NoSuchUpload": "the upload no longer exists; another run to this location may have aborted it",
}


class S3Bucket:
    """See :class:`~laminar.storage.cloud.bucket.Bucket`.

    ``uri`` accepts Arrow's parameters: ``?endpoint_override=HOST:PORT&scheme=http&region=…``.
    """

    def __init__(self, uri: str, *, known: bool) -> None:
        parts = urlsplit(uri)
        self._bucket = parts.netloc.rpartition("@")[2]
        prefix = unquote(parts.path).strip("/")
        self._display_name = f"{parts.scheme}://{self._bucket}/{prefix}".rstrip("/")
        self._prefix = prefix and prefix + "/"
        try:
            if not known:
                first = self._connect(parts, _config(FIRST_ATTEMPTS, FIRST_TIMEOUT_S))
                self._call(first.list_objects_v2, Prefix=self._prefix, MaxKeys=1)
            self._client = self._connect(parts, _config(ATTEMPTS, TIMEOUT_S))
        except (BotoCoreError, ValueError) as error:
            raise StoreError(f"{self._display_name}: {_reason(error)}") from error

    def __str__(self) -> str:
        return self._display_name

    def names(self) -> Iterator[str]:
        """See :meth:`laminar.storage.cloud.bucket.Bucket.names`."""
        for page in self._pages("list_objects_v2", self._prefix):
            for entry in page.get("Contents", ()):
                yield entry["Key"].removeprefix(self._prefix)

    def read(self, name: str) -> bytes:
        """See :meth:`laminar.storage.cloud.bucket.Bucket.read`."""
        content: bytes = self._call(
            lambda **where: self._client.get_object(**where)["Body"].read(), name
        )
        return content

    def write(self, name: str, data: bytes) -> None:
        """See :meth:`laminar.storage.cloud.bucket.Bucket.write`."""
        self._call(self._client.put_object, name, Body=data)

    def delete(self, names: Iterable[str]) -> None:
        """See :meth:`laminar.storage.cloud.bucket.Bucket.delete`."""
        left = iter(names)
        while some := [{"Key": self._prefix + name} for name in islice(left, DELETED_AT_ONCE)]:
            answer = self._call(
                self._client.delete_objects, Delete={"Objects": some, "Quiet": True}
            )
            for refused in answer.get("Errors", ()):
                raise StoreError(
                    f"cannot delete s3://{self._bucket}/{refused['Key']}: {refused.get('Message')}"
                )

    def begin(self, name: str) -> Upload:
        """See :meth:`laminar.storage.cloud.bucket.Bucket.begin`."""
        return Upload(name, self._call(self._client.create_multipart_upload, name)["UploadId"])

    def send(self, upload: Upload, number: int, data: IO[bytes]) -> str:
        """See :meth:`laminar.storage.cloud.bucket.Bucket.send`."""
        answer = self._call(
            self._client.upload_part,
            upload.name,
            UploadId=upload.id,
            PartNumber=number,
            Body=_LargeReads(data),
        )
        tag: str = answer["ETag"]
        return tag

    def complete(self, upload: Upload, parts: Sequence[str]) -> None:
        """See :meth:`laminar.storage.cloud.bucket.Bucket.complete`."""
        tags = [{"PartNumber": number, "ETag": tag} for number, tag in enumerate(parts, 1)]
        try:
            self._call(
                self._client.complete_multipart_upload,
                upload.name,
                UploadId=upload.id,
                MultipartUpload={"Parts": tags},
            )
        except StoreError as error:
            if not _is_gone(error.__cause__):
                raise
            try:  # an earlier attempt may have completed the upload, and its response was lost
                self._call(self._client.head_object, upload.name)
            except StoreError:
                raise error from None

    def abort(self, upload: Upload) -> None:
        """See :meth:`laminar.storage.cloud.bucket.Bucket.abort`."""
        try:
            self._call(self._client.abort_multipart_upload, upload.name, UploadId=upload.id)
        except StoreError as error:
            if not _is_gone(error.__cause__):
                raise

    def uploads(self) -> Iterator[Upload]:
        """See :meth:`laminar.storage.cloud.bucket.Bucket.uploads`."""
        for page in self._pages("list_multipart_uploads", self._prefix):
            if self._prefix and _is_minio(page):
                # MinIO lists the uploads of one exact key or of the whole bucket, not of a prefix.
                yield from self._uploads_in(self._pages("list_multipart_uploads", ""))
                return
            yield from self._uploads_in([page])

    def missing(self, uploads: Iterable[Upload]) -> Iterator[Upload]:
        """See :meth:`.Bucket.missing`."""
        listed = set(self.uploads())
        for upload in uploads:
            # MinIO lists a bucket's uploads from one server's memory, which a restart clears.
            by_key = self._pages("list_multipart_uploads", self._prefix + upload.name)
            if upload not in listed and upload not in self._uploads_in(by_key):
                yield upload

    def _uploads_in(self, pages: Iterable[dict[str, Any]]) -> Iterator[Upload]:
        for page in pages:
            for entry in page.get("Uploads", ()):
                if entry["Key"].startswith(self._prefix):
                    yield Upload(entry["Key"].removeprefix(self._prefix), entry["UploadId"])

    def _connect(self, uri: SplitResult, config: Config) -> Any:
        """A client of the service."""
        options = endpoint_of(uri)
        if uri.username and uri.password:
            options["aws_access_key_id"] = unquote(uri.username)
            options["aws_secret_access_key"] = unquote(uri.password)
        return new_session().create_client("s3", config=config, **options)

    def _pages(self, operation: str, prefix: str) -> Iterator[dict[str, Any]]:
        pages = iter(
            self._client.get_paginator(operation).paginate(Bucket=self._bucket, Prefix=prefix)
        )
        while (page := self._call(lambda **_: next(pages, None))) is not None:
            yield page

    def _call(self, call: Callable[..., Any], name: str | None = None, **options: Any) -> Any:
        """Make a request, for the object ``name`` if one is given."""
        if name is not None:
            options["Key"] = self._prefix + name
        try:
            return call(Bucket=self._bucket, **options)
        except (BotoCoreError, ClientError) as error:
            where = self._display_name if name is None else f"{self._display_name}/{name}"
            raise StoreError(f"{where}: {_reason(error)}") from error


class _LargeReads:
    """A file wrapper that returns more bytes per read than requested.

    The standard library sends 16 KiB at a time, and waits for the GIL before each send.
    """

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self.seek, self.tell = file.seek, file.tell

    def read(self, size: int = -1) -> bytes:
        """Read the next bytes; without ``size``, all remaining ones."""
        return self._file.read(size if size < 0 else max(size, READ_BYTES))


def _config(attempts: int, timeout_s: int) -> Config:
    return Config(
        connect_timeout=min(timeout_s, 10),
        read_timeout=timeout_s,
        retries={"mode": "standard", "total_max_attempts": attempts},
        max_pool_connections=CONNECTIONS,
    )


def _is_minio(response: dict[str, Any]) -> bool:
    return "minio" in response["ResponseMetadata"]["HTTPHeaders"].get("server", "").lower()


def _is_gone(error: BaseException | None) -> bool:
    return isinstance(error, ClientError) and error.response["Error"]["Code"] in (
        "NoSuchUpload",
        "404",
    )


def _reason(error: Exception) -> str:
    """A one-line description of ``error``."""
    if isinstance(error, ClientError):
        details = error.response["Error"]
        return REASONS.get(details["Code"]) or f"{details.get('Message') or details['Code']}"
    if isinstance(error, exceptions.NoCredentialsError):
        return "no credentials: set AWS_PROFILE, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
    if isinstance(error, exceptions.ConnectionError | exceptions.HTTPClientError):
        address = getattr(error, "kwargs", {}).get("endpoint_url", "the service")
        return f"no response from {address.split('?')[0]}: check the network and AWS_ENDPOINT_URL"
    return str(error).splitlines()[0]
