"""Virtual time for the retry policy."""

from laminar.storage.cloud import retries


class FastClock:
    """A pause takes no real time, and no store has been reached yet."""

    def __init__(self, monkeypatch):
        self.now = 0.0
        monkeypatch.setattr(retries, "time", self)
        monkeypatch.setattr(retries, "_services", {})

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds
