"""Opens the bucket implementation for a URI's scheme. Each imports its SDK, so only on demand."""

from __future__ import annotations

from laminar.errors import ConfigError
from laminar.storage.cloud.azure_account import AZURE_SCHEMES
from laminar.storage.cloud.bucket import Bucket
from laminar.support.extras import missing_extra
from laminar.support.redaction import with_escaped_password


def open_bucket(uri: str, *, known: bool = False) -> Bucket:
    """Open the bucket of an ``s3://bucket/prefix``, ``gs://`` or ``az://`` URI.

    Checks that the bucket exists, unless ``known`` is set. Raises
    :class:`~laminar.errors.ConfigError` for another scheme or a missing package, and
    :class:`~laminar.errors.StoreError`, within seconds, if the bucket is missing or inaccessible.
    """
    uri, scheme = with_escaped_password(uri), uri.partition("://")[0].lower()
    extra = "azure" if scheme in AZURE_SCHEMES else "objects"
    try:
        if scheme in ("s3", "s3a"):
            from laminar.storage.cloud.s3_bucket import S3Bucket

            return S3Bucket(uri, known=known)
        if scheme in ("gs", "gcs"):
            from laminar.storage.cloud.s3_bucket import GcsBucket

            return GcsBucket(uri, known=known)
        if scheme in AZURE_SCHEMES:
            from laminar.storage.cloud.azure_bucket import AzureBucket

            return AzureBucket(uri, known=known)
    except ImportError as error:
        raise missing_extra(uri, extra, error) from error
    raise ConfigError(f"{uri}: unsupported URI scheme for output")
