"""32-byte messages, two processes on loopback TCP: thousand messages per second."""

from __future__ import annotations

from collections.abc import Iterator

from benchmarks.contest import Contest
from benchmarks.sender_receiver import sender_receiver
from benchmarks.settings import Settings

MESSAGES = 500_000
ASYNCIO_MESSAGES = 100_000
WARM_SHARE = 10
BLOCKING, ASYNCIO = "pyzmq PUSH/PULL, blocking", "pyzmq PUSH/PULL, asyncio"
VARIANTS = {"message": "messages", "batch": "record batches"}
BACKENDS = ("asyncio", "asyncio+uvloop", "trio")


def contests(settings: Settings) -> Iterator[Contest]:
    """The one contest."""
    divisor = 10 if settings.quick else 1

    def volume(messages: int) -> dict[str, int]:
        return {"warm": messages // divisor // WARM_SHARE, "count": messages // divisor}

    def rate(messages: int):  # type: ignore[no-untyped-def]
        return lambda seconds: messages / divisor / seconds / 1000

    logs = settings.logs
    group = [
        sender_receiver(
            f"Laminar, {label}, {backend}",
            f"laminar:small_{variant}",
            logs,
            rate(MESSAGES),
            ours=True,
            backend=backend,
            **volume(MESSAGES),
        )
        for variant, label in VARIANTS.items()
        for backend in BACKENDS
    ]
    group += [
        sender_receiver(BLOCKING, "zeromq:small", logs, rate(MESSAGES), **volume(MESSAGES)),
        sender_receiver(
            ASYNCIO,
            "zeromq:small_asyncio",
            logs,
            rate(ASYNCIO_MESSAGES),
            **volume(ASYNCIO_MESSAGES),
        ),
    ]
    yield Contest(
        title="32-byte messages",
        unit="k messages/s",
        higher_is_better=True,
        groups=[group],
        targets={
            (f"Laminar, {VARIANTS['batch']}, asyncio", theirs): times
            for theirs, times in ((BLOCKING, 1.0), (ASYNCIO, 10.0))
        },
        remark=(
            "pyzmq sends 32 bytes with `copy=True` and a high-water mark of 100,000. Laminar "
            "sends either one `Watermark` per frame, or record batches of four int64, which it "
            "coalesces. Receivers count the messages and check the last one."
        ),
    )
