"""Makes a simulated receiver negotiate the wire version of an older release."""

VERSION_AT = 6
"""The offset of the highest version in a preface."""


class OldRelease:
    """A network whose accepted connections carry ``version`` in both prefaces.

    Keys authenticate the prefaces, so this works only without them.
    """

    def __init__(self, inner, version=2):
        self._inner, self._version = inner, version

    def __getattr__(self, name):
        return getattr(self._inner, name)

    async def listen(self, addr):
        return _Listener(await self._inner.listen(addr), self._version)


class _Listener(OldRelease):
    async def accept(self):
        return _Stream(await self._inner.accept(), self._version)


class _Stream(OldRelease):
    _received = 0
    _sent = False

    async def send_vectored(self, buffers):
        data = bytearray().join(buffers)
        if not self._sent:
            self._sent, data[VERSION_AT] = True, self._version
        await self._inner.send_vectored([bytes(data)])

    async def receive_into(self, buffer):
        count = await self._inner.receive_into(buffer)
        if self._received <= VERSION_AT < self._received + count:
            buffer[VERSION_AT - self._received] = self._version
        self._received += count
        return count
