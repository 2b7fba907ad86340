"""A Google Cloud Storage bucket, accessed through the S3-compatible API with an OAuth token."""

from __future__ import annotations

from typing import Any
from urllib.parse import SplitResult

import google.auth  # noqa: F401 - a missing extra is reported when the bucket is opened
from botocore import UNSIGNED
from botocore.config import Config

from laminar.storage.cloud.aws_session import new_session
from laminar.storage.cloud.aws_settings import endpoint_of
from laminar.storage.cloud.gcs_settings import DEFAULT_ENDPOINT, is_anonymous
from laminar.storage.cloud.s3_bucket import S3Bucket
from laminar.storage.cloud.tokens import google_headers


class GcsBucket(S3Bucket):
    """See :class:`.Bucket`; credentials are the application defaults."""

    def _connect(self, uri: SplitResult, config: Config) -> Any:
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
