"""A thread that runs Python all the time, as a user's function does."""

from contextlib import contextmanager
from threading import Event, Thread


@contextmanager
def busy_thread():
    stop = Event()

    def spin():
        while not stop.is_set():
            sum(number * number for number in range(1000))

    thread = Thread(target=spin, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
