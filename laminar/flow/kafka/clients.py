"""librdkafka clients, and the retry policy that the source and the sink share."""

from __future__ import annotations

import logging
import random
import re
import time
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar
from urllib.parse import quote, unquote

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient

from laminar.errors import ConfigError, JobError
from laminar.support.backoff import backoff_s

_log = logging.getLogger(__name__)
_T = TypeVar("_T")

REQUEST_TIMEOUT_S: Final = 20.0
WARNING_INTERVAL_S: Final = 30.0
BACKOFF_S: Final = (0.1, 5.0)
"""The first and the longest pause between attempts."""

_SECRET_SETTING: Final = re.compile(
    r"password|passphrase|secret|token$|key\.pem|ssl_key|user\.info|proxy|(jaas|bearer)\.config"
)
_SECRET_PART_CHARS_MIN: Final = 4
"""Replacing shorter parts of a secret would garble the message."""

_TRANSIENT: Final = frozenset(
    {
        KafkaError._ALL_BROKERS_DOWN,
        KafkaError._MSG_TIMED_OUT,
        KafkaError._RESOLVE,
        KafkaError._TIMED_OUT,
        KafkaError._TIMED_OUT_QUEUE,
        KafkaError._TRANSPORT,
        KafkaError._WAIT_COORD,
        KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
        KafkaError.COORDINATOR_NOT_AVAILABLE,
        KafkaError.KAFKA_STORAGE_ERROR,
        KafkaError.LEADER_NOT_AVAILABLE,
        KafkaError.NOT_COORDINATOR,
        KafkaError.NOT_ENOUGH_REPLICAS,
        KafkaError.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        KafkaError.NOT_LEADER_FOR_PARTITION,
        KafkaError.REQUEST_TIMED_OUT,
    }
)
UNKNOWN_TOPIC: Final = frozenset(
    {
        KafkaError._UNKNOWN_PARTITION,
        KafkaError._UNKNOWN_TOPIC,
        KafkaError.UNKNOWN_TOPIC_ID,
        KafkaError.UNKNOWN_TOPIC_OR_PART,
    }
)


@dataclass(frozen=True, slots=True)
class Cluster:
    """Creates clients. ``required`` settings override the user's, which override the defaults."""

    servers: str
    settings: Mapping[str, Any] = field(repr=False)
    verbose: bool = False
    """Log each failed connection: that explains wrong settings, but floods during an outage."""

    def __str__(self) -> str:
        return f"Kafka at {self.servers}"

    def admin(self, *, auto_create: bool = False) -> Any:
        """An admin client. Its futures only complete while it is referenced."""
        return AdminClient(self._settings({"allow.auto.create.topics": auto_create}))

    def consumer(self, required: Mapping[str, Any] | None = None) -> Any:
        """A consumer for manual assignment; it neither joins a group nor commits offsets."""
        defaults = {
            "group.id": "laminar",  # mandatory, but creates no group
            "enable.auto.commit": False,
            "isolation.level": "read_committed",
            # By default fetching stops for a second whenever the local queue is full.
            "fetch.queue.backoff.ms": 10,
        }
        # Transaction markers have offsets but are never delivered: only EOF shows the end.
        return Consumer(
            {**self._settings(defaults), "enable.partition.eof": True, **(required or {})}
        )

    def producer(self, required: Mapping[str, Any]) -> Any:
        """A producer."""
        return Producer({**self._settings({"retry.backoff.ms": 20}), **required})

    def _settings(self, defaults: Mapping[str, Any]) -> dict[str, Any]:
        common = {"bootstrap.servers": self.servers, "log_level": 3 if self.verbose else 2}
        if "reconnect.backoff.ms" not in self.settings:
            common["reconnect.backoff.max.ms"] = 2000
        return {**common, **defaults, **self.settings}

    @contextmanager
    def failing_as(self, kind: type[JobError]) -> Iterator[None]:
        """Raise the client library's errors as ``kind``."""
        try:
            yield
        except KafkaException as error:
            raise kind(f"{self}: {self.reason(error.args[0])}") from None

    def with_retries(self, request: Callable[[], _T], outage: Outage) -> _T:
        """Repeat ``request`` while a leader is moving, or a new topic has none yet."""
        while True:
            try:
                return request()
            except KafkaException as exception:
                error = exception.args[0]
                if not may_recover(error):
                    raise
                outage.back_off(self.reason(error))

    def reason(self, error: Any) -> str:
        """The text of a ``KafkaError``, which can quote the settings, without their secrets."""
        return redact(error.str(), self.settings)


def redact(message: object, settings: Mapping[str, Any]) -> str:
    """``message`` without the secrets of ``settings``, whole or in part, plain or encoded."""
    forms: set[str] = set()
    for name, value in settings.items():
        if _SECRET_SETTING.search(name) and isinstance(value, str | bytes):
            secret = value if isinstance(value, str) else value.decode(errors="replace")
            parts = {secret, secret.partition(":")[2], *re.split(r"[\s=:@\"';]+", secret)}
            for part in parts:
                if part == secret or len(part) >= _SECRET_PART_CHARS_MIN:
                    forms |= {part, quote(part, safe=""), unquote(part), repr(part)[1:-1]}
            forms.add(b64encode(secret.encode()).decode())
    text = str(message)
    for form in sorted(filter(None, forms), key=len, reverse=True):
        text = text.replace(form, "***")
    return text


class Outage:
    """Consecutive failures to reach ``service``: warns, and raises ``kind`` after the timeout."""

    def __init__(self, service: object, timeout_s: float | None, kind: type[JobError]) -> None:
        self._service, self._timeout_s, self._kind = service, timeout_s, kind
        self._rng = random.Random()
        self.reset()

    def reset(self) -> None:
        """The service has responded."""
        self._since = self._warn_at = time.monotonic()
        self._attempt = 0

    def failed(self, reason: object) -> None:
        """An attempt has failed."""
        now = time.monotonic()
        if self._timeout_s is not None and now - self._since >= self._timeout_s:
            raise self._kind(
                f"{self._service} has been unavailable for {now - self._since:.0f} s: {reason}. "
                "Run the job again to resume from its last checkpoint"
            )
        if now >= self._warn_at:
            self._warn_at = now + WARNING_INTERVAL_S
            _log.warning("%s is unavailable, retrying: %s", self._service, reason)

    def back_off(self, reason: object) -> None:
        """Like :meth:`failed`, then sleep. The jitter separates workers that fence each other."""
        self.failed(reason)
        time.sleep(backoff_s(self._attempt, *BACKOFF_S, self._rng))
        self._attempt += 1


def is_transient(error: Any) -> bool:
    """Whether a ``KafkaError`` is expected while brokers restart or leaders move."""
    return bool(error.retriable()) or error.code() in _TRANSIENT


def may_recover(error: Any) -> bool:
    """Like :func:`is_transient`, but also for an unknown topic, which may only be new."""
    return is_transient(error) or error.code() in UNKNOWN_TOPIC


def is_mock(metadata: Any) -> bool:
    """Whether this is librdkafka's mock cluster, which users test with. It has no admin API."""
    return str(metadata.cluster_id).startswith("mockCluster")


def check_connection(servers: str, outage_timeout_s: float | None) -> None:
    """Validate the arguments that the source and the sink share."""
    if not servers:
        raise ConfigError("servers must name at least one Kafka broker, as host:port")
    if outage_timeout_s is not None and not outage_timeout_s >= 0:
        raise ConfigError(f"outage_timeout_s must be 0 or more, or None, got {outage_timeout_s}")


def usable_servers(servers: str, settings: Mapping[str, Any] | None) -> str:
    """``servers`` without entries with credentials, which librdkafka would log as host names.

    Raises :class:`~laminar.errors.ConfigError` if neither they nor ``settings`` name another one.
    """
    if "@" not in servers:
        return servers
    problem = (
        "servers cannot contain credentials: pass sasl.username and sasl.password in settings="
    )
    before, _, after = servers.rpartition("@")
    # An entry before an @ may be the start of a password that has a comma.
    kept = [server for server in before.split(",")[:-1] if re.fullmatch(r"[^@]+:\d+ *", server)]
    kept += filter(str.strip, after.split(",")[1:])
    usable = ",".join(kept) or str((settings or {}).get("bootstrap.servers", ""))
    if not usable or "@" in usable:
        raise ConfigError(problem)
    _log.warning("entries with an @ are ignored, because %s", problem)
    return usable


def names(given: str | Sequence[str]) -> tuple[str, ...]:
    """One name or several, without duplicates."""
    return (given,) if isinstance(given, str) else tuple(dict.fromkeys(given))
