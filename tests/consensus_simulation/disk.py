"""A disk that loses, tears, misplaces and damages what it is given."""

from laminar.storage.local.append_log import PAGE, START, _decode_mark

SECTOR = 512
"""Written as a whole or not at all; what of a write was in it may also come out as garbage."""


class CrashError(Exception):
    """The process was gone in the middle of a call."""


class SimulatedDisk:
    """See :class:`.Disk`. The operating system has a cache in front of it."""

    def __init__(self, rng, name):
        self.crash_in = None
        """In how many calls that change something the process is gone."""
        self.misdirects = False
        """Whether the next write that is synchronised lands elsewhere in its file."""
        self.misreads = False
        """Whether the next file that is read comes out damaged."""
        self.fragile = False
        """Whether a write was misplaced that could still be taken for an unfinished one."""
        self._rng, self._name = rng, name
        self._durable, self._cache, self._pending, self._fingerprints = {}, {}, {}, {}

    def __str__(self):
        return self._name

    def read(self, name):
        self._advance(changes=False)
        if name not in self._cache:
            return None
        data = bytearray(self._cache[name])
        if self.misreads:
            self.misreads = False
            data[self._place(name, data)] ^= 0x55
        return bytes(data)

    def write(self, name, offset, data):
        self._advance()
        self._pending[name].append((offset, data))
        _overwrite(self._cache[name], offset, data)

    def sync(self, name):
        self._advance()
        if name == "log":
            self.fragile = False
        for offset, data in self._pending[name]:
            at = offset
            if self.misdirects:
                self.misdirects, self.fragile = False, name == "log"
                at = self._rng.randrange(len(self._durable[name])) // SECTOR * SECTOR
            _overwrite(self._durable[name], at, data)
        self._pending[name] = []

    def replace(self, name, content):
        self._advance()
        self.fragile = self.fragile and name != "log"
        self._durable[name], self._cache[name] = bytearray(content), bytearray(content)
        self._pending[name] = []
        self._fingerprints[name] = self._rng.getrandbits(32)
        self._advance()

    def fingerprint(self, name):
        return str(self._fingerprints[name])

    # -- what goes wrong ---------------------------------------------------------------------------

    def lose_power(self):
        """Forget the cache. Of what was not synchronised any part may be on disk."""
        for name, writes in self._pending.items():
            for offset, data in writes:
                for start, piece in _sectors(offset, data):
                    fate = self._rng.random()
                    if fate < 0.45:
                        _overwrite(self._durable[name], start, piece)
                    elif fate < 0.55:
                        _overwrite(self._durable[name], start, self._rng.randbytes(len(piece)))
            self._pending[name] = []
            self._cache[name] = bytearray(self._durable[name])

    def damage(self):
        """Change a byte of what is on disk, as one sees that has nothing in its cache."""
        name = self._rng.choice(sorted(self._durable) + ["log", "log"] * ("log" in self._durable))
        self._durable[name][self._place(name, self._durable[name])] ^= 0x55
        self._cache[name] = bytearray(self._durable[name])

    def _place(self, name, data):
        """Any byte that counts.

        But a log does not tell its last write from an unfinished one until the mark behind it is on
        disk.
        """
        if name != "log":
            return self._rng.randrange(min(len(data), 100))
        synced = max(_decode_mark(data, slot) for slot in (1, 2))
        part = self._rng.choice([(0, 30), (PAGE, PAGE + 12), (2 * PAGE, 2 * PAGE + 12)])
        return self._rng.randrange(*(part if self._rng.random() < 0.2 else (START, synced)))

    def _advance(self, changes=True):
        if self.crash_in is not None and changes:
            self.crash_in -= 1
            if self.crash_in < 0:
                self.crash_in = None
                raise CrashError


def _overwrite(content, offset, data):
    if len(content) < offset:
        content.extend(bytes(offset - len(content)))
    content[offset : offset + len(data)] = data


def _sectors(offset, data):
    """``data`` cut where sectors begin."""
    start = 0
    while start < len(data):
        end = start + SECTOR - (offset + start) % SECTOR
        yield offset + start, data[start:end]
        start = end
