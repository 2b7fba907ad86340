"""Tells which errors of object storage may pass, and what remedies the others. Pure."""

from __future__ import annotations

import re
from enum import Enum
from http import HTTPStatus
from typing import Final


class Failure(Enum):
    """A reason to repeat a request. The value explains it if repeating does not help."""

    BUSY = "the service is too busy"
    UNREACHABLE = "no response: check the network and the address"
    REFUSED = "access denied"
    """The credentials may have expired; the answer to a HEAD request does not say."""


NO_GOOGLE_TOKEN: Final = "cannot get credentials for Google"
NO_AZURE_TOKEN: Final = "cannot get credentials for Azure"

_BUSY_STATUSES: Final = (408, 429, 500, 502, 503, 504)
_BUSY_CODES: Final = (
    *("InternalError", "ServiceUnavailable", "SlowDown", "OperationAborted"),
    *("RequestTimeout", "IncompleteBody", "BadDigest"),  # these have the status 400
)
_EXPIRY_CODES: Final = ("ExpiredToken", "InvalidToken", "TokenRefreshRequired")

# Arrow, obstore and deltalake have no classes for these errors, so their words decide.
_STATUS: Final = "|".join(map(str, _BUSY_STATUSES))
_WORDS: Final = {
    Failure.BUSY: re.compile(
        r"AWS Error (SLOW_DOWN|THROTTLING|SERVICE_UNAVAILABLE|INTERNAL_FAILURE|REQUEST_TIMEOUT)"
        rf"|(HTTP status|status code:|Azure Error: \[\w*\]) ({_STATUS})"
        rf"|(<Code>|ExceptionName: |code: )({'|'.join(_BUSY_CODES)})"
        r"|\b(408 Request|429 Too|50[0234] (Internal|Bad|Service|Gateway))"
        r"|Status\((INTERNAL|RESOURCE_EXHAUSTED)"
        r"|Azure Error: \[Lease(AlreadyPresent|IdMissing)"  # after Arrow has failed to delete
    ),
    Failure.UNREACHABLE: re.compile(
        r"AWS Error NETWORK_CONNECTION|error sending request|(?<!No )response body"
        r"|[Cc]onnection (reset|closed|was closed)|Azure Error: \[\] \D"
        r"|Status\((UNAVAILABLE|DEADLINE_EXCEEDED)"
        r"|AWS Error NO_SUCH_UPLOAD"  # Arrow has repeated a completion whose response was lost
        r"|Status\(NOT_FOUND.*function=UploadChunk"  # the same on Google
        rf"|{NO_AZURE_TOKEN}"  # Azure's credential chain reports an outage like a refusal
    ),
    Failure.REFUSED: re.compile(
        r"AWS Error (ACCESS_DENIED|INVALID_ACCESS_KEY_ID)|HTTP status 400|status code: 40[013]"
        r"|\b(401 Unauthorized|403 Forbidden)"  # deltalake prints the status on a line of its own
        rf"|Status\(UNAUTHENTICATED|Azure Error: \[\w*\] 401|{NO_GOOGLE_TOKEN}"
        rf"|{'|'.join(_EXPIRY_CODES)}"
    ),
}

_NOT_PERMITTED: Final = re.compile(r"DENIED|\b40[13]\b|Authorization", re.IGNORECASE)
_NO_RESPONSE: Final = frozenset({"ConnectionError", "Timeout", "ChunkedEncodingError"})
"""Classes of ``requests``, which is only installed with an extra."""

AZURE_REMEDY: Final = (
    "set AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN, or run az login; a signature needs the "
    "permissions rl to read, and racwdl to write"
)
_DENIED: Final = r"\b40[13] [A-Z]"
_REMEDIES: Final = {
    r"Unable to decode service account file": (
        "Delta tables support no federated or impersonated credentials: set GOOGLE_SERVICE_ACCOUNT "
        "to the key file of a service account"
    ),
    rf"{NO_GOOGLE_TOKEN}|GCS error.*(token request|{_DENIED})|Unable to open service account"
    r"|Status\((UNAUTHENTICATED|PERMISSION_DENIED)|create a OAuth2 access token"
    r"|AuthenticationRequired|have storage\.objects\.": (
        "set GOOGLE_APPLICATION_CREDENTIALS, or run gcloud auth application-default login"
    ),
    r"MicrosoftAzure.*token request": (
        "set AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN; for az login, install the azure extra "
        "or set AZURE_USE_AZURE_CLI=true"
    ),
    rf"{NO_AZURE_TOKEN}|DefaultAzureCredential|(MicrosoftAzure|Azure Error).*{_DENIED}"
    r"|<Code>(Authorization\w+Mismatch"
    r"|AuthenticationFailed|InvalidAuthenticationInfo)": AZURE_REMEDY,
}


def with_remedy(summary: str, error: BaseException) -> str:
    """The ``summary`` of an error, followed by what to set if credentials are its cause."""
    text = str(error)
    for words, remedy in _REMEDIES.items():
        if re.search(words, text, re.DOTALL):
            return summary if remedy in summary else f"{summary.rstrip('.: ')}: {remedy}"
    return summary


def by_words(error: Exception) -> Failure | None:
    """Classify an error of Arrow, ``obstore`` or a table's library; None if it is permanent."""
    if isinstance(error, TimeoutError | EOFError):
        return Failure.UNREACHABLE
    return next((failure for failure, words in _WORDS.items() if words.search(str(error))), None)


def is_denied(error: BaseException) -> bool:
    """Whether the store has refused a request of Arrow or ``obstore`` to these credentials."""
    return _NOT_PERMITTED.search(str(error)) is not None


def is_beyond_end(error: BaseException | None) -> bool:
    """Whether ``obstore`` has requested a range that starts after the end of the object."""
    return re.search(r"\b416 Range", str(error)) is not None


def by_cause(error: BaseException) -> Failure | None:
    """Classify an error of an Iceberg catalog, by the error of its HTTP client that caused it."""
    cause: BaseException | None = error
    while cause is not None:
        response = getattr(cause, "response", None)
        if isinstance(response, dict):  # of botocore, for Glue
            status = response.get("ResponseMetadata", {}).get("HTTPStatusCode")
            is_throttled = response.get("Error", {}).get("Code") == "ThrottlingException"
        else:
            status, is_throttled = getattr(response, "status_code", None), False
        if status is not None:
            return Failure.BUSY if is_throttled or status in _BUSY_STATUSES else None
        if not _NO_RESPONSE.isdisjoint(kind.__name__ for kind in type(cause).__mro__):
            return Failure.UNREACHABLE
        cause = cause.__cause__
    return None


def by_response(status: int | None, code: str | None) -> Failure | None:
    """Classify a response by its HTTP status and the service's error code."""
    if status in _BUSY_STATUSES or code in _BUSY_CODES:
        return Failure.BUSY
    return Failure.REFUSED if status == HTTPStatus.UNAUTHORIZED or code in _EXPIRY_CODES else None
