"""Repeats reads from object storage while their errors may pass.

A store that has answered this process is given minutes. One that never has is probably at another
address, so that error is reported within seconds.
"""

from __future__ import annotations

import logging
import random
import re
import time
from collections.abc import Callable
from itertools import count
from typing import Final, TypeVar

from laminar.backoff import backoff_s
from laminar.errors import LaminarError
from laminar.redaction import without_secrets
from laminar.storage.cloud.clients import forget_clients, store_of

T = TypeVar("T")

PATIENCE_S: Final = 300.0
"""S3 throttles a prefix for a minute or two while it adds capacity."""

FIRST_PATIENCE_S: Final = 3.0
WARNING_S: Final = 10.0
PAUSE_MAX_S: Final = 5.0

RENEWALS_MAX: Final = 3
"""A refusal may mean that credentials have expired; the answer to a HEAD request does not say."""

# The clients have no classes for their errors. These are the words of Arrow and of deltalake.
_BUSY: Final = re.compile(
    r"AWS Error (SLOW_DOWN|THROTTLING|SERVICE_UNAVAILABLE|INTERNAL_FAILURE|REQUEST_TIMEOUT)"
    r"|(HTTP status|status code:) (408|429|50[0234])"
    r"|\b(429 Too|50[0234] (Internal|Bad|Service|Gateway))"
)
_UNREACHABLE: Final = re.compile(
    r"AWS Error NETWORK_CONNECTION|error sending request|(?<!No )response body"
    r"|[Cc]onnection (reset|closed)"
)
_REFUSED: Final = re.compile(
    r"AWS Error (ACCESS_DENIED|INVALID_ACCESS_KEY_ID)|HTTP status 400|(Expired|Invalid)Token"
)

_log = logging.getLogger(__name__)

_answered: set[object] = set()


def with_retries(uri: str, read: Callable[[], T]) -> T:
    """The result of ``read``, which must get its client in each call, or else its last error."""
    store, started, rng = store_of(uri), time.monotonic(), random.Random()
    renewals, has_warned = 0, False
    for attempt in count():
        try:
            result = read()
            break
        except LaminarError:
            raise
        except Exception as error:
            text, waited_s = str(error), time.monotonic() - started
            if _BUSY.search(text):
                _answered.add(store)
            elif _REFUSED.search(text) and store in _answered and renewals < RENEWALS_MAX:
                renewals += 1
                forget_clients()
            elif not (_UNREACHABLE.search(text) or isinstance(error, TimeoutError | EOFError)):
                raise
            if waited_s >= (PATIENCE_S if store in _answered else FIRST_PATIENCE_S):
                raise
        if waited_s >= WARNING_S and not has_warned:
            has_warned, name = True, without_secrets(uri).partition("?")[0]
            _log.warning("%s is busy or unreachable; trying for up to %d s", name, PATIENCE_S)
        time.sleep(backoff_s(attempt, 0.05, PAUSE_MAX_S, rng))
    _answered.add(store)
    return result
