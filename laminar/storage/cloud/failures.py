"""Tells which errors of object storage may pass. Pure."""

from __future__ import annotations

import re
from enum import Enum
from typing import Final


class Failure(Enum):
    """A reason to repeat a request. The value explains it if repeating does not help."""

    BUSY = "the service is too busy"
    UNREACHABLE = "no response: check the network and the address"
    REFUSED = "access denied"
    """The credentials may have expired; the answer to a HEAD request does not say."""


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
    ),
    Failure.UNREACHABLE: re.compile(
        r"AWS Error NETWORK_CONNECTION|error sending request|(?<!No )response body"
        r"|[Cc]onnection (reset|closed|was closed)|Azure Error: \[\] \D"
        r"|Status\((UNAVAILABLE|DEADLINE_EXCEEDED)"
        r"|AWS Error NO_SUCH_UPLOAD"  # Arrow has repeated a completion whose response was lost
    ),
    Failure.REFUSED: re.compile(
        r"AWS Error (ACCESS_DENIED|INVALID_ACCESS_KEY_ID)|HTTP status 400|status code: 40[03]"
        r"|\b403 Forbidden"  # deltalake prints the status on a line of its own
        rf"|{'|'.join(_EXPIRY_CODES)}"
    ),
}


def by_words(error: Exception) -> Failure | None:
    """Classify an error of Arrow, ``obstore`` or a table's library; None if it is permanent."""
    if isinstance(error, TimeoutError | EOFError):
        return Failure.UNREACHABLE
    return next((failure for failure, words in _WORDS.items() if words.search(str(error))), None)


def by_response(status: int | None, code: str | None) -> Failure | None:
    """Classify a response by its HTTP status and the service's error code."""
    if status in _BUSY_STATUSES or code in _BUSY_CODES:
        return Failure.BUSY
    return Failure.REFUSED if code in _EXPIRY_CODES else None
