"""Transfers and barriers beside a thread that runs Python, against Arrow Flight."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from benchmarks import release, stream
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.errors import ChildError
from benchmarks.peers.busy import STREAM_ROWS
from benchmarks.process import Child
from benchmarks.settings import Settings
from benchmarks.workload import stream_bytes
from laminar.support.gil import SHORT_INTERVAL_S

OURS, IDLE, FLIGHT = "Laminar", "Laminar, no busy thread", "Arrow Flight"
UNSHORTENED = "Laminar, `shorten_switch_interval=False`"
TUNED_FLIGHT = "Arrow Flight, Laminar's switch interval"
NO_NODE = "no node"
THREAD_SPEED = "busy thread, % of its speed"

TRIAL_SECONDS = 2.0
HOST_SECONDS = 6.0
ALONE_SECONDS = 1.0
TIMEOUT_SECONDS = 120.0

TRANSFERS = {
    "One connection into a busy receiver": ("stream", "server"),
    "One connection from a busy sender": ("stream", "client"),
    "Fetching from a busy holder": ("fetch", "server"),
    "Fetching into a busy reader": ("fetch", "client"),
}
"""The workload of each, and the process that has the busy thread."""

METHOD = f"""\
One of two processes has a thread in a pure Python loop. The programs leave the interpreter's
settings at their defaults, except in the rows that give Flight the switch interval which Laminar
[sets by itself](../design/gil.md). The thread's speed is compared with its own just before the
transfer. Three threads share two cores, so it loses CPU time as well as the GIL.

- A connection carries batches of 360 KB for {TRIAL_SECONDS:g} s. The batches are counted, and the
  last one is compared. Flight uses `DoPut`.
- A blocking node reads partitions of 4 MiB in random order for {TRIAL_SECONDS:g} s. The warm-up
  compares all of them, and the trial their row counts and the last one. Flight uses `DoGet`.
- Two blocking nodes align one barrier after another.
- The host has four threads in that loop. Its idle node gossips with a peer, and is connected to it.

With TLS, Laminar authenticates both ends and uses AES-256; Flight authenticates only its server."""


def contests(settings: Settings) -> Iterator[Contest]:
    """Without warm-up trials, because each trial warms up its own connection."""
    seconds = 0.2 if settings.quick else TRIAL_SECONDS
    tls = {"certificates": str(certificates(settings))}
    for title, (workload, busy) in TRANSFERS.items():
        for suffix, security in {"": {}, ", TLS": tls}.items():
            make = partial(_contestant, settings, workload, seconds=seconds, **security)
            group = [
                make(OURS, "laminar", busy),
                make(FLIGHT, "flight", busy),
                make(TUNED_FLIGHT, "flight", busy, interval_s=SHORT_INTERVAL_S),
                make(UNSHORTENED, "laminar", busy, shortens=False),
                make(IDLE, "laminar", None),
            ]
            targets = {(OURS, FLIGHT): 2.0, (OURS, IDLE): 0.25}
            yield Contest(title + suffix, "MiB/s", True, [group], targets, warm_ups=0)

    make = partial(_contestant, settings, "stream", seconds=seconds, **tls)
    group = [
        make(OURS, "laminar", None),
        make(FLIGHT, "flight", None),
        make("Laminar, `large_records=False`", "laminar", None, large_records=False),
    ]
    title = "One connection without a busy thread, TLS"
    yield Contest(title, "MiB/s", True, [group], {(OURS, FLIGHT): 1.8}, warm_ups=0)

    for suffix, security in {"": {}, ", TLS": tls}.items():
        make = partial(_contestant, settings, "barrier", seconds=seconds, **security)
        group = [make(OURS, "laminar", "client"), make(IDLE, "laminar", None)]
        title = f"Aligning a barrier beside a busy thread{suffix}"
        yield Contest(title, "ms, p50", False, [group], {(OURS, IDLE): 1 / 5}, warm_ups=0)

    make = partial(_contestant, settings, "host", seconds=0.2 if settings.quick else HOST_SECONDS)
    group = [make(OURS, "laminar", None, **tls), make(NO_NODE, "python", None)]
    title = "The host's threads beside an idle node"
    yield Contest(title, "rounds/s", True, [group], {(OURS, NO_NODE): 0.98}, warm_ups=0)


def fetches_of(settings: Settings, busy: str | None, is_encrypted: bool, code: Path) -> Contestant:
    """Fetches by the package in the folder ``code``; ``busy`` is as in :data:`TRANSFERS`."""
    options = {
        "seconds": 0.2 if settings.quick else TRIAL_SECONDS,
        "inside": release.importing(code),
    }
    if is_encrypted:
        options["certificates"] = str(certificates(settings))
    return _contestant(settings, "fetch", OURS, "laminar", busy, **options)


def _contestant(
    settings: Settings, workload: str, name: str, system: str, busy: str | None, **options: Any
) -> Contestant:
    trial = partial(_trial, settings, f"busy:{system}_{workload}", busy, options)
    return Contestant.from_trial(name, trial, ours=name == OURS)


def _trial(settings: Settings, entry: str, busy: str | None, options: dict[str, Any]) -> Sample:
    settings.scratch.mkdir(parents=True, exist_ok=True)
    counter = settings.scratch / "rounds"
    counter.write_bytes(bytes(8))

    def start(role: str, **address: Any) -> Child:
        own = {"counter": str(counter)} if role == busy else {}
        child = Child(f"{entry}_{role}", settings.logs, **address, **options, **own)
        stack.callback(child.stop)
        return child

    def rounds_per_s(earlier: tuple[int, float]) -> float:
        rounds, now = _read_counter(counter)
        return (rounds - earlier[0]) / (now - earlier[1])

    is_stream = entry.endswith("stream")
    with ExitStack() as stack:
        server = start("server")
        client = start("client", **server.expect(TIMEOUT_SECONDS))
        client.expect(TIMEOUT_SECONDS)
        if not is_stream:
            server.send(go=True)
        time.sleep(ALONE_SECONDS / 10)
        before = _read_counter(counter)
        time.sleep(ALONE_SECONDS if busy else 0)
        alone, before = rounds_per_s(before), _read_counter(counter)
        client.send(go=True)
        result = client.expect(TIMEOUT_SECONDS)
        notes = {THREAD_SPEED: 100 * rounds_per_s(before) / alone} if busy else {}
        if is_stream:
            return Sample(_stream_rate(**result, **server.expect(TIMEOUT_SECONDS)), notes)
        return Sample(result["value"], notes)


def _read_counter(path: Path) -> tuple[int, float]:
    return memoryview(path.read_bytes()).cast("Q")[0], time.monotonic()


def _stream_rate(*, started: float, ended: float, sent: int, received: int) -> float:
    if received != sent:
        raise ChildError(f"{received} of {sent} batches have arrived")
    return sent * stream_bytes(STREAM_ROWS) / stream.MIB / (ended - started)


def certificates(settings: Settings, nodes: Sequence[str] = stream.NODES) -> Path:
    """Those of the nodes, and one with a host name for Flight's server."""
    folder = stream.certificates(settings, nodes)
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name.from_rfc4514_string("CN=localhost")
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=1))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem, layout = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    (folder / "host.pem").write_bytes(certificate.public_bytes(pem))
    (folder / "host-key.pem").write_bytes(
        key.private_bytes(pem, layout, serialization.NoEncryption())
    )
    return folder
