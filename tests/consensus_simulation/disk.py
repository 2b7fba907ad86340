"""A simulated disk with lost, torn and misdirected writes, and corruption."""

from laminar.storage.local.append_log import PAGE, START, _decode_mark

SECTOR = 512
"""The unit of atomic writes; an interrupted write can also leave garbage in it."""


class CrashError(Exception):
    """The process crashed during a disk call."""


class SimulatedDisk:
    """See :class:`.Disk`. The operating system has a cache in front of it."""

    def __init__(self, rng, name):
        self.crash_in = None
        """The number of mutating calls before the process crashes."""
        self.misdirects = False
        """Whether the next synchronised write lands at a wrong offset."""
        self.misreads = False
        """Whether the next file that is read comes out damaged."""
        self.fragile = False
        """Whether a misdirected write is still indistinguishable from a torn tail."""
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
            data[self._pick_offset(name, data)] ^= 0x55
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

    # -- faults ------------------------------------------------------------------------------------

    def lose_power(self):
        """Drop the cache. Any part of an unsynchronised write may have reached the disk."""
        for name, writes in self._pending.items():
            for offset, data in writes:
                for start, piece in _sectors(offset, data):
                    draw = self._rng.random()
                    if draw < 0.45:
                        _overwrite(self._durable[name], start, piece)
                    elif draw < 0.55:
                        _overwrite(self._durable[name], start, self._rng.randbytes(len(piece)))
            self._pending[name] = []
            self._cache[name] = bytearray(self._durable[name])

    def damage(self):
        """Corrupt a durable byte, and drop the file's cache."""
        name = self._rng.choice(sorted(self._durable) + ["log", "log"] * ("log" in self._durable))
        self._durable[name][self._pick_offset(name, self._durable[name])] ^= 0x55
        self._cache[name] = bytearray(self._durable[name])

    def _pick_offset(self, name, data):
        """The offset of a byte whose corruption is detectable.

        A log cannot distinguish its last write from a torn tail until the following mark is on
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
