"""The retry policy of every request to object storage, and to the catalogs of its tables.

Invariant: once a job has reached its store, a request succeeds if the store is back within
:data:`PATIENCE_S`. A store that was never reached is probably at another address, so that error is
reported within seconds.
"""

from __future__ import annotations

import logging
import math
import random
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from itertools import count
from typing import Final, TypeVar

from laminar.errors import LaminarError
from laminar.storage.cloud.clients import forget_clients, service_of
from laminar.storage.cloud.failures import Failure, by_cause, by_words
from laminar.storage.cloud.names import CATALOG_PREFIX, is_remote
from laminar.support.backoff import backoff_s
from laminar.support.redaction import without_secrets
from laminar.support.task_clock import waiting_for_store

T = TypeVar("T")

PATIENCE_S: Final = 300.0
"""S3 throttles a prefix for a minute or two while it adds capacity."""

FIRST_PATIENCE_S: Final = 3.0
WARNING_S: Final = 10.0
PAUSE_MAX_S: Final = 5.0
STOP_POLL_S: Final = 0.2
RENEWALS_MAX: Final = 3
CLEAN_UP_S: Final = 60.0
"""For so long after a request has given up, others do not wait for the same outage again."""


_log = logging.getLogger(__name__)
_warning_sinks: list[Callable[[str], None]] = [_log.warning]


@dataclass(slots=True)
class _Service:
    is_reached: bool = False
    is_store: bool = True
    given_up_at: float = -math.inf
    warned_at: float = -math.inf

    def patience_s(self, started: float) -> float:
        is_down = self.given_up_at <= started < self.given_up_at + CLEAN_UP_S
        return PATIENCE_S if self.is_reached and not is_down else FIRST_PATIENCE_S


_services: dict[object, _Service] = {}
_stop_conditions: ContextVar[tuple[Callable[[], bool], ...]] = ContextVar("stop", default=())


def is_reached(uri: str) -> bool:
    """Whether the store of ``uri`` is known to be at its address."""
    return _service(uri).is_reached


def mark_reached(uri: str) -> None:
    """Another process of the job has reached the store of ``uri``, so its address is right."""
    if is_remote(uri):
        _service(uri).is_reached = True


def forward_warnings(send: Callable[[str], None]) -> None:
    """Pass this process's warnings about outages to ``send`` instead of the log."""
    _warning_sinks.append(send)


@contextmanager
def no_retries_once(is_stopped: Callable[[], bool]) -> Iterator[None]:
    """Within the block, a failed request is not repeated if ``is_stopped`` returns true."""
    token = _stop_conditions.set((*_stop_conditions.get(), is_stopped))
    try:
        yield
    finally:
        _stop_conditions.reset(token)


def with_retries(
    uri: str,
    request: Callable[[], T],
    classify: Callable[[Exception], Failure | None] = by_words,
) -> T:
    """The result of ``request``, or else its last error. For a local path, it is called once.

    ``request`` must be idempotent, and must get its client in each call.
    """
    if not is_remote(uri):
        return request()
    with waiting_for_store():
        return _repeated(uri, request, classify)


def with_catalog_retries(catalog: str, request: Callable[[], T]) -> T:
    """:func:`with_retries` for a request to an Iceberg catalog, wherever its tables are."""
    uri = f"catalog://{catalog}"
    _service(uri).is_store = False
    return with_retries(uri, request, by_cause)


def _repeated(
    uri: str, request: Callable[[], T], classify: Callable[[Exception], Failure | None]
) -> T:
    service, started, renewals = _service(uri), time.monotonic(), 0
    failed_at = math.inf
    for attempt in count():
        sent_at = time.monotonic()
        try:
            result = request()
            break
        except LaminarError:
            raise
        except Exception as error:
            failure, now = classify(error), time.monotonic()
            failed_at = min(failed_at, now)
            service.is_reached |= failure is Failure.BUSY
            if failure is Failure.REFUSED and service.is_reached and renewals < RENEWALS_MAX:
                renewals += 1
                forget_clients()
            elif failure in (None, Failure.REFUSED):
                raise
            # The last attempt starts after the longest outage that the policy covers.
            waited_s = sent_at - failed_at if service.is_reached else now - started
            if waited_s >= service.patience_s(started):
                service.given_up_at = now if waited_s >= PATIENCE_S else service.given_up_at
                raise
            if now - started >= WARNING_S:
                _warn(uri, service, now)
            if not _pause(attempt):
                raise
    service.is_reached, service.given_up_at = True, -math.inf
    return result


def _service(uri: str) -> _Service:
    service = _services.setdefault(service_of(uri), _Service())
    if uri.startswith(CATALOG_PREFIX):  # the name does not say which store has the table
        others = _services.copy().values()
        service.is_reached = any(other.is_reached and other.is_store for other in others)
    return service


def _warn(uri: str, service: _Service, now: float) -> None:
    """Hundreds of requests may wait for one outage."""
    if now >= service.warned_at + PATIENCE_S:
        service.warned_at = now
        bucket = "/".join(without_secrets(uri).partition("?")[0].split("/")[:3])
        _warning_sinks[-1](f"{bucket} is busy or unreachable; trying for up to {PATIENCE_S:g} s")


def _pause(attempt: int) -> bool:
    """Returns False if the result is no longer wanted."""
    left_s = backoff_s(attempt, 0.05, PAUSE_MAX_S, random.Random())
    while not any(is_stopped() for is_stopped in _stop_conditions.get()):
        if left_s <= 0:
            return True
        time.sleep(min(left_s, STOP_POLL_S))
        left_s -= STOP_POLL_S
    return False
