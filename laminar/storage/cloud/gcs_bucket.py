"""A Google Cloud Storage bucket, accessed through the S3-compatible API with an OAuth token."""

from __future__ import annotations

from typing import Any, Final
from urllib.parse import SplitResult

import google.auth
import google.auth.transport.urllib3
import urllib3
from botocore import UNSIGNED
from botocore.config import Config
from google.auth.exceptions import GoogleAuthError

from laminar.errors import StoreError
from laminar.storage.cloud.aws_session import new_session
from laminar.storage.cloud.aws_settings import endpoint_of
from laminar.storage.cloud.s3_bucket import S3Bucket

ENDPOINT: Final = "https://storage.googleapis.com"
SCOPE: Final = "https://www.googleapis.com/auth/devstorage.read_write"
ANONYMOUS: Final = "anonymous"
"""The URI user name that selects anonymous access, as in Arrow."""


class GcsBucket(S3Bucket):
    """See :class:`.Bucket`; credentials are the application defaults."""

    def _connect(self, uri: SplitResult, config: Config) -> Any:
        options = {"region_name": "auto", "endpoint_url": ENDPOINT, **endpoint_of(uri)}
        theirs = Config(  # GCS supports neither S3's signatures nor its newer checksums
            signature_version=UNSIGNED,
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
        )
        client: Any = new_session().create_client("s3", config=config.merge(theirs), **options)
        if uri.username != ANONYMOUS:
            client.meta.events.register("before-send.s3", self._authorization())
        return client

    def _authorization(self) -> Any:
        """Return a hook that adds the token to each request, refreshing it when it expires."""
        try:
            credentials: Any = google.auth.default(scopes=[SCOPE])[0]
        except GoogleAuthError as error:
            raise StoreError(
                f"{self}: no credentials: set GOOGLE_APPLICATION_CREDENTIALS, or run "
                "gcloud auth application-default login"
            ) from error
        renew: Any = google.auth.transport.urllib3.Request
        renewal = renew(urllib3.PoolManager())

        def authorize(request: Any, **_: Any) -> None:
            headers: dict[str, str] = {}
            credentials.before_request(renewal, request.method, request.url, headers)
            for name, value in headers.items():
                request.headers[name] = value

        return authorize
