"""A scripted HTTP response body."""

import anyio
import httpx2


class Body(httpx2.AsyncByteStream):
    """Given chunks; then the end, an error, or silence."""

    def __init__(self, *chunks, then=None):
        self.chunks = chunks
        self.then = then

    async def __aiter__(self):
        for chunk in self.chunks:
            await anyio.lowlevel.checkpoint()
            yield chunk
        if self.then is not None:
            await anyio.lowlevel.checkpoint()
            raise self.then
