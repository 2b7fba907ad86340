"""A bucket of S3 or an S3-compatible service.

``botocore`` resolves the credentials, endpoint and region in the standard way, and signs requests.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import IO, Any, Final
from urllib.parse import SplitResult, unquote, urlsplit

from botocore import UNSIGNED, exceptions
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from botocore.parsers import ResponseParserError

from laminar.errors import NotFoundError, StoreError
from laminar.storage.cloud.aws_session import new_session
from laminar.storage.cloud.aws_settings import ENDPOINT, aws_settings, endpoint_of
from laminar.storage.cloud.bucket import Upload
from laminar.storage.cloud.failures import Failure, by_response, by_words, with_remedy
from laminar.storage.cloud.gcs_settings import DEFAULT_ENDPOINT, is_anonymous
from laminar.storage.cloud.retries import mark_reached, with_retries
from laminar.storage.cloud.tokens import TokenError, google_headers

CONNECTIONS: Final = 32
FIRST_TIMEOUT_S: Final = 4
"""The first request fails fast if the service is unreachable."""

TIMEOUT_S: Final = 60
DELETED_AT_ONCE: Final = 1000

READ_BYTES: Final = 1 << 20
PAGE_MARKERS: Final = ("ContinuationToken", "KeyMarker", "UploadIdMarker")
ERRORS: Final = (BotoCoreError, ClientError, ResponseParserError, TokenError)
NO_RESPONSE: Final = (
    *(exceptions.ConnectionError, exceptions.HTTPClientError, exceptions.IncompleteReadError),
    *(exceptions.FlexibleChecksumError, ResponseParserError),
)
UPLOAD_GONE: Final = ("NoSuchUpload", "404")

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
        self._uri, parts = uri, urlsplit(uri)
        self._bucket = parts.netloc.rpartition("@")[2]
        prefix = unquote(parts.path).strip("/")
        self._display_name = f"{parts.scheme}://{self._bucket}/{prefix}".rstrip("/")
        self._prefix = prefix and prefix + "/"
        self._is_minio = False
        try:
            self._client = self._connect(parts, _config(TIMEOUT_S))
            # Waiting for "100 Continue" would add a round trip to each upload.
            self._client.meta.events.register("before-sign.s3", _without_expectation)
            if known:
                mark_reached(uri)
            else:
                first = self._connect(parts, _config(FIRST_TIMEOUT_S))
                self._is_minio = _is_minio(
                    self._call(first.list_objects_v2, Prefix=self._prefix, MaxKeys=1)
                )
        except (BotoCoreError, ValueError) as error:
            raise StoreError(f"{self._display_name}: {_reason(error)}") from error

    def __str__(self) -> str:
        return self._display_name

    def names(self, prefix: str = "") -> Iterator[str]:
        for page in self._pages("list_objects_v2", self._prefix + prefix):
            for entry in page.get("Contents", ()):
                yield entry["Key"].removeprefix(self._prefix)

    def read(self, name: str, offsets: range | None = None) -> bytes:
        options = {"Range": f"bytes={offsets[0]}-{offsets[-1]}"} if offsets else {}

        def attempt(**where: Any) -> Any:
            try:
                return self._client.get_object(**where)["Body"].read()
            except ClientError as error:
                if _code(error) == "InvalidRange":
                    return b""
                raise

        content: bytes = self._call(attempt, name, **options)
        return content

    def write(self, name: str, data: bytes) -> None:
        self._call(self._client.put_object, name, Body=data)

    def delete(self, names: Iterable[str]) -> None:
        left = iter(names)
        while keys := [self._prefix + name for name in islice(left, DELETED_AT_ONCE)]:
            self._call(partial(self._delete, keys))

    def _delete(self, keys: list[str], **where: str) -> None:
        """A response with the status 200 lists the keys that have failed; they stay in ``keys``."""
        objects = {"Objects": [{"Key": key} for key in keys], "Quiet": True}
        errors = self._client.delete_objects(Delete=objects, **where).get("Errors", ())
        keys[:] = [error["Key"] for error in errors]
        for error in errors:
            if by_response(None, error.get("Code")) is None:
                raise StoreError(
                    f"cannot delete s3://{self._bucket}/{error['Key']}: {error.get('Message')}"
                )
        if errors:
            raise ClientError({"Error": errors[0]}, "DeleteObjects")

    def begin(self, name: str) -> Upload:
        return Upload(name, self._call(self._client.create_multipart_upload, name)["UploadId"])

    def send(self, upload: Upload, number: int, data: IO[bytes]) -> str:
        start = data.tell()

        def attempt(**where: Any) -> Any:
            data.seek(start)
            return self._client.upload_part(Body=_LargeReads(data), **where)

        answer = self._call(attempt, upload.name, UploadId=upload.id, PartNumber=number)
        tag: str = answer["ETag"]
        return tag

    def complete(self, upload: Upload, parts: Sequence[str]) -> None:
        tags = [{"PartNumber": number, "ETag": tag} for number, tag in enumerate(parts, 1)]
        try:
            self._call(
                self._client.complete_multipart_upload,
                upload.name,
                UploadId=upload.id,
                MultipartUpload={"Parts": tags},
            )
        except StoreError as error:
            if _code(error.__cause__) not in UPLOAD_GONE:
                raise
            try:  # an earlier attempt may have completed the upload, and its response was lost
                self._call(self._client.head_object, upload.name)
            except StoreError:
                raise error from None

    def abort(self, upload: Upload) -> None:
        try:
            self._call(self._client.abort_multipart_upload, upload.name, UploadId=upload.id)
        except StoreError as error:
            if _code(error.__cause__) not in UPLOAD_GONE:
                raise

    def revoke(self, upload: Upload) -> None:
        self.abort(upload)

    def uploads(self) -> Iterator[Upload]:
        # MinIO lists the uploads of one exact key or of the whole bucket, not of a prefix.
        for page in self._pages("list_multipart_uploads", "" if self._is_minio else self._prefix):
            if _is_minio(page) and not self._is_minio:
                self._is_minio = True
                yield from self.uploads()
                return
            yield from self._uploads_in([page])

    def missing(self, uploads: Iterable[Upload]) -> Iterator[Upload]:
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
        # botocore ignores AWS_REGION. A value that is meant for R2 names no endpoint of AWS.
        region = os.environ.get("AWS_REGION")
        if region and (region != "auto" or ENDPOINT in aws_settings(self._uri)):
            options.setdefault("region_name", region)
        if uri.username and uri.password:
            options["aws_access_key_id"] = unquote(uri.username)
            options["aws_secret_access_key"] = unquote(uri.password)
        return new_session().create_client("s3", config=config, **options)

    def _pages(self, operation: str, prefix: str) -> Iterator[dict[str, Any]]:
        """A paginator of ``botocore`` would end silently after a failed request."""
        markers: dict[str, str] = {}
        while True:
            yield (page := self._call(getattr(self._client, operation), Prefix=prefix, **markers))
            if not page.get("IsTruncated"):
                return
            last = markers
            markers = {name: value for name in PAGE_MARKERS if (value := page.get(f"Next{name}"))}
            if markers in ({}, last):
                raise StoreError(
                    f"{self}: the service cut a listing, and did not name its next page"
                )

    def _call(self, call: Callable[..., Any], name: str | None = None, **options: Any) -> Any:
        """Make a request, for the object ``name`` if one is given."""
        if name is not None:
            options["Key"] = self._prefix + name
        try:
            return with_retries(self._uri, partial(call, Bucket=self._bucket, **options), _failure)
        except ERRORS as error:
            where = self._display_name if name is None else f"{self._display_name}/{name}"
            if _code(error) == "NoSuchKey":
                raise NotFoundError(f"{where}: there is no such object") from error
            raise StoreError(f"{where}: {_reason(error)}") from error


class GcsBucket(S3Bucket):
    """Google Cloud Storage through its S3-compatible API, with the default credentials' token."""

    def _connect(self, uri: SplitResult, config: Config) -> Any:
        import google.auth  # noqa: F401 - a missing extra is reported when the bucket is opened

        options = {"region_name": "auto", "endpoint_url": DEFAULT_ENDPOINT, **endpoint_of(uri)}
        theirs = Config(  # GCS supports neither S3's signatures nor its newer checksums
            signature_version=UNSIGNED,
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
        )
        client: Any = new_session().create_client("s3", config=config.merge(theirs), **options)
        if not is_anonymous(uri.geturl()):
            client.meta.events.register("before-send.s3", _authorize)
        return client


def _authorize(request: Any, **_: Any) -> None:
    for name, value in google_headers().items():
        request.headers[name] = value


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


def _config(timeout_s: int) -> Config:
    return Config(
        connect_timeout=timeout_s,  # it also limits the sending of each piece of a body
        read_timeout=timeout_s,
        retries={"mode": "standard", "total_max_attempts": 1},
        max_pool_connections=CONNECTIONS,
    )


def _without_expectation(request: Any, **_: object) -> None:
    del request.headers["Expect"]


def _failure(error: Exception) -> Failure | None:
    if isinstance(error, ClientError):
        status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode")
        return by_response(status, _code(error))
    if isinstance(error, TokenError):
        return by_words(error)
    return Failure.UNREACHABLE if isinstance(error, NO_RESPONSE) else None


def _is_minio(response: dict[str, Any]) -> bool:
    return "minio" in response["ResponseMetadata"]["HTTPHeaders"].get("server", "").lower()


def _code(error: BaseException | None) -> str | None:
    """The service's error code, if it has answered."""
    return error.response["Error"].get("Code") if isinstance(error, ClientError) else None


def _reason(error: Exception) -> str:
    """A one-line description of ``error``."""
    if isinstance(error, ClientError):
        details = error.response["Error"]
        summary = REASONS.get(details["Code"]) or details.get("Message") or details["Code"]
        return with_remedy(summary, error)
    if isinstance(error, exceptions.NoCredentialsError):
        return "no credentials: set AWS_PROFILE, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
    if isinstance(error, exceptions.ConnectionError | exceptions.HTTPClientError):
        address = getattr(error, "kwargs", {}).get("endpoint_url", "the service")
        return f"no response from {address.split('?')[0]}: check the network and AWS_ENDPOINT_URL"
    return with_remedy(str(error).splitlines()[0], error)
