"""Raises exceptions from a real signal handler."""

import signal
import threading
from contextlib import contextmanager

import pytest


class SoftTimeLimitExceeded(Exception):
    """Like Celery's."""


class TaskTimeout(BaseException):
    """Like Airflow's."""

    def __init__(self, *, task):
        super().__init__(f"{task} has timed out")


INTERRUPTS = [
    TimeoutError,
    SoftTimeLimitExceeded,
    RuntimeError,
    KeyboardInterrupt,
    SystemExit,
    lambda: TaskTimeout(task="daily"),
]
"""Each makes an exception."""


def interrupt():
    """Send the signal of :func:`interrupted_by`, from any thread."""
    signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)


@contextmanager
def interrupted_by(error):
    """Make :func:`interrupt` raise ``error``, and require that the block raises that very one."""

    def handle(*_):
        raise error

    before = signal.signal(signal.SIGUSR1, handle)
    try:
        with pytest.raises(BaseException) as raised:  # noqa: PT011 - compared below
            yield
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert raised.value is error
