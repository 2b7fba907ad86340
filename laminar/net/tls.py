"""TLS 1.3 over any network: encrypted streams with mutual certificate authentication.

Python's ``ssl`` operates on two in-memory buffers; the ciphertext travels over a stream of the
underlying network, which may be TCP or simulated. If both sides offer :mod:`laminar.net.records`
in the handshake, each sends only a key through TLS, and then such records with that key.

A certificate identifies a node, not a host: the drivers compare its URIs (:func:`certified`) with
the node id that the peer claims. Sessions are never resumed, so that every connection presents its
certificate.
"""

from __future__ import annotations

import secrets
import ssl
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from importlib import import_module
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple, cast

import anyio

from laminar.config.shuffle import ENCRYPTION_REMEDY
from laminar.errors import StreamBrokenError, StreamClosedError, StreamError, StreamUntrustedError
from laminar.net.certificates import LARGE_RECORDS, ContextSource, reason_of
from laminar.net.stream import (
    ByteStream,
    Listener,
    Network,
    ReadObserver,
    SendBuffer,
    join_buffers,
    remote_addr,
    stalled_at,
)
from laminar.net.tasks import closed_on_error

if TYPE_CHECKING:  # cryptography is slow to import, and only TLS needs it
    from laminar.net.records import RecordDecryptor, RecordEncryptor

CHUNK_BYTES: Final = 256 * 1024
"""Bytes encrypted, or received for decryption, at a time; small enough for the CPU cache."""

RECORD_BYTES: Final = 16 * 1024
"""Maximum payload of a TLS record; smaller buffers are coalesced up to this size."""


class TlsSettings(NamedTuple):
    """What the streams of a :class:`TlsNetwork` have in common."""

    contexts: ContextSource
    bytes_max: float = inf
    """After sending so much, a stream ends. The one that replaces it has new keys."""
    refusal: bytes = b""
    """Sent instead of an alert to a client that does not speak TLS, and could not read one."""


class TlsStream:
    """A :class:`~laminar.net.stream.ByteStream` inside another one.

    The handshake runs in :meth:`handshake`, or on the first send or receive. Ciphertext is sent
    completely or the stream is closed, so that a cancelled call never leaves the peer with a
    partial record. Receiving never sends: TLS control messages go out with the next send.
    """

    def __init__(self, inner: ByteStream, settings: TlsSettings, *, server_side: bool) -> None:
        self.names_node = settings.contexts.names_nodes
        """Whether the peer's certificate identifies it."""
        self.remote_addr = remote_addr(inner)
        self.on_read: ReadObserver | None = None
        """Gets the reads of large records; see :func:`observe_reads`."""
        self.inner = inner
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        context = settings.contexts.context(server_side=server_side)
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=server_side)
        self._received: memoryview | None = None
        self._decrypted = bytearray()
        """Plaintext read ahead by :meth:`send_eof`."""
        self._encryptor: RecordEncryptor | None = None
        """Set by a handshake that agrees on large records."""
        self._decryptor: RecordDecryptor | None = None
        """Set once the peer's key has arrived."""
        self._lock = anyio.Lock()
        """Guards the handshake, which both the sending and the receiving task may start."""
        self._bytes_left = settings.bytes_max
        self._is_used_up = False
        self._refusal = settings.refusal if server_side else b""
        self._open = False
        self._ended = False
        self._closed = False

    async def handshake(self) -> None:
        """Perform the mutual TLS handshake, unless it is already done.

        Raises :class:`~laminar.errors.StreamUntrustedError`, or another
        :class:`~laminar.errors.StreamError`. The caller limits the time.
        """
        if self._open:
            return
        async with self._lock:
            if self._open:
                return
            if self._closed:
                raise StreamClosedError("the connection was closed on this side")
            with closed_on_error(self):  # an interrupted handshake cannot be resumed
                await self._handshake()

    async def _handshake(self) -> None:
        while True:
            try:
                self._tls.do_handshake()
                if self._tls.selected_alpn_protocol() == LARGE_RECORDS:
                    self._write_key()
                await self._flush()
                self._open = True
                return
            except ssl.SSLWantReadError:
                await self._flush()
                await self._feed()
            except ssl.SSLError as error:
                with suppress(StreamError):  # the peer has already disconnected
                    if self._refusal and error.reason == "WRONG_VERSION_NUMBER":
                        await self.inner.send_vectored([self._refusal])
                    else:
                        await self._flush()  # the alert
                raise _untrusted(error, names_node=self.names_node) from error

    def _write_key(self) -> None:
        from laminar.net.records import KEY_BYTES, RecordEncryptor

        key = secrets.token_bytes(KEY_BYTES)
        self._tls.write(key)
        self._encryptor = RecordEncryptor(key)

    @property
    def uris(self) -> frozenset[str]:
        """The URIs in the other side's certificate; none before the handshake."""
        certificate = self._tls.getpeercert() or {}
        names = certificate.get("subjectAltName", ())
        return frozenset(str(name[1]) for name in names if name[0] == "URI")

    @property
    def has_large_records(self) -> bool:
        return self._encryptor is not None

    async def send_vectored(self, buffers: Sequence[SendBuffer]) -> None:
        await self.handshake()
        if self._is_used_up:
            raise StreamBrokenError("the connection reached the byte limit of its cipher's key")
        await self._send_encrypted(buffers)
        if self._bytes_left < 0:
            await self.send_eof()  # unlike closing, it lets the peer read all that was sent
            self._is_used_up = True

    async def _send_encrypted(self, buffers: Sequence[SendBuffer]) -> None:
        if self._encryptor is not None:
            await self._send_records(self._encryptor.encrypt(buffers))
            return
        try:
            for piece in _pieces(buffers):
                sent = 0
                while sent < len(piece):
                    sent += self._tls.write(piece[sent : sent + CHUNK_BYTES])
                    if self._outgoing.pending >= CHUNK_BYTES:
                        await self._flush()
            await self._flush()
        except ssl.SSLError as error:
            self.close()
            raise _broken(error) from error

    async def _send_records(self, chunks: Iterable[SendBuffer]) -> None:
        try:
            for chunk in chunks:
                self._bytes_left -= len(chunk) if self._open else 0
                await self.inner.send_vectored([chunk])
        except BaseException:
            self.close()  # part of a record may be sent
            raise

    async def receive_into(self, buffer: memoryview) -> int:
        await self.handshake()
        if self._encryptor is None:
            return await self._receive_tls(buffer)
        try:
            decryptor = self._decryptor or await self._receive_key()
            while not ((count := decryptor.read_into(buffer)) or decryptor.ended):
                await self._receive_ciphertext(decryptor)
        except StreamBrokenError:
            self.close()
            raise
        return count

    async def _receive_key(self) -> RecordDecryptor:
        from laminar.net.records import KEY_BYTES, RecordDecryptor

        key = bytearray(KEY_BYTES)
        if await self._receive_tls(memoryview(key)) != KEY_BYTES:
            raise StreamBrokenError("the peer offered large records, but sent no key for them")
        # OpenSSL has taken only the key's record from the buffer.
        self._decryptor = RecordDecryptor(bytes(key), self._incoming.read())
        self._received = None
        return self._decryptor

    async def _receive_ciphertext(self, decryptor: RecordDecryptor) -> None:
        buffer = decryptor.buffer()
        count = await self.inner.receive_into(buffer)
        if count == 0:
            raise StreamBrokenError("the connection ended without its last encrypted record")
        decryptor.received(count)
        if self.on_read is not None:
            await self.on_read(count, count < len(buffer), decryptor.missing_bytes)

    async def _receive_tls(self, buffer: memoryview) -> int:
        if self._decrypted:
            count = min(len(buffer), len(self._decrypted))
            buffer[:count] = self._decrypted[:count]
            del self._decrypted[:count]
            return count
        while True:
            try:
                count = self._decrypt_into(buffer)
            except ssl.SSLError as error:
                self.close()
                raise _broken(error) from error
            if count or self._ended:
                return count
            await self._feed()

    def _decrypt_into(self, buffer: memoryview) -> int:
        """Decrypt buffered input into ``buffer``, and return the number of bytes."""
        filled = 0
        try:
            while filled < len(buffer) and not self._ended:
                # With a buffer argument, read() returns a count.
                count = cast(int, self._tls.read(len(buffer) - filled, buffer[filled:]))
                filled += count
                self._ended = count == 0
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self._ended = True
        return filled

    async def send_eof(self) -> None:
        await self.handshake()
        if self._is_used_up:
            return
        if self._encryptor is not None:
            await self._send_records([self._encryptor.end()])
            await self.inner.send_eof()
            return
        try:
            # Drain first: OpenSSL discards unread data at shutdown, and reports an error.
            ahead = memoryview(bytearray(RECORD_BYTES))
            while count := self._decrypt_into(ahead):
                self._decrypted += ahead[:count]
            self._tls.unwrap()
        except ssl.SSLWantReadError:
            pass  # the peer may keep sending
        except ssl.SSLError as error:
            self.close()
            raise _broken(error) from error
        await self._flush()
        await self.inner.send_eof()

    def host_heard(self) -> bool | None:
        return self.inner.host_heard()

    def stalled_at(self) -> int | None:
        return stalled_at(self.inner)

    def close(self) -> None:
        self._closed = True
        self.inner.close()

    async def _flush(self) -> None:
        """Send all pending ciphertext."""
        if self._outgoing.pending:
            await self._send_records([self._outgoing.read()])

    async def _feed(self) -> None:
        """Receive more to decrypt."""
        if self._received is None:
            self._received = memoryview(bytearray(CHUNK_BYTES))
        count = await self.inner.receive_into(self._received)
        if count == 0:
            raise StreamBrokenError("the connection ended without a TLS close_notify")
        self._incoming.write(self._received[:count])


async def certified(stream: ByteStream) -> frozenset[str] | None:
    """The URIs in the peer's certificate; ``None`` without a certificate that names a node.

    Performs the handshake if necessary; see :meth:`TlsStream.handshake`.
    """
    if not isinstance(stream, TlsStream):
        return None
    await stream.handshake()
    return stream.uris if stream.names_node else None


def observe_reads(stream: ByteStream, observer: ReadObserver) -> bool:
    """Report the reads from the network to ``observer``, if ``stream`` hides their timing.

    A stream with large records does, because it returns nothing of an incomplete record.
    """
    if not (isinstance(stream, TlsStream) and stream.has_large_records):
        return False
    stream.on_read = observer
    return True


class TlsListener:
    """A :class:`~laminar.net.stream.Listener` whose streams are encrypted.

    Accepting does not wait for the handshake, so an idle client blocks no others. Neither does
    connecting, so that the caller can distinguish an unresponsive peer from an absent one.
    """

    def __init__(self, inner: Listener, settings: TlsSettings) -> None:
        self.local_addr = inner.local_addr
        self._inner = inner
        self._settings = settings

    async def accept(self) -> TlsStream:
        stream = await self._inner.accept()
        return TlsStream(stream, self._settings, server_side=True)

    def close(self) -> None:
        self._inner.close()


class TlsNetwork:
    """A :class:`~laminar.net.stream.Network` that encrypts the streams of another one."""

    def __init__(self, inner: Network, settings: TlsSettings) -> None:
        self._inner = inner
        self._settings = settings
        import_module("laminar.net.records")  # now, because a handshake has a time limit

    async def connect(self, addr: str) -> TlsStream:
        inner = await self._inner.connect(addr)
        return TlsStream(inner, self._settings, server_side=False)

    async def listen(self, addr: str) -> TlsListener:
        return TlsListener(await self._inner.listen(addr), self._settings)


def _pieces(buffers: Sequence[SendBuffer]) -> Iterator[memoryview]:
    """Yield ``buffers`` with small neighbours coalesced: each piece needs its own TLS records."""
    run: list[memoryview] = []
    size = 0
    for buffer in buffers:
        view = memoryview(buffer).cast("B")
        if run and size + len(view) > RECORD_BYTES:
            yield join_buffers(run)
            run, size = [], 0
        if len(view) >= RECORD_BYTES:
            yield view
        else:
            run.append(view)
            size += len(view)
    if run:
        yield join_buffers(run)


def _untrusted(error: ssl.SSLError, *, names_node: bool) -> StreamUntrustedError:
    """Translate a handshake failure into an error with advice."""
    reason = reason_of(error)
    if not names_node and ("CERTIFICATE" in reason or "UNKNOWN_CA" in reason):
        return StreamUntrustedError(
            "key", "the peer has no matching key: configure a common key on both sides"
        )
    if isinstance(error, ssl.SSLCertVerificationError):
        return StreamUntrustedError(
            "certificate",
            f"the peer's certificate is refused: {error.verify_message}; see TlsConfig.ca",
        )
    if "CERTIFICATE" in reason or "UNKNOWN_CA" in reason:
        return StreamUntrustedError(
            "certificate",
            f"{reason}: each side must present a certificate that the other's TlsConfig.ca trusts",
        )
    return StreamUntrustedError("tls", f"TLS 1.3 handshake failed ({reason}): {ENCRYPTION_REMEDY}")


class TlsAlertError(StreamBrokenError):
    """The peer refused the stream. In TLS 1.3, that follows the handshake."""


def _broken(error: ssl.SSLError) -> StreamBrokenError:
    """Translate a failure after the handshake: an alert, or a corrupt record."""
    reason = reason_of(error)
    if "ALERT" in reason:
        return TlsAlertError(f"the peer refused this side's certificate or TLS: {reason}")
    return StreamBrokenError(f"cannot decrypt a TLS record: {reason}")
