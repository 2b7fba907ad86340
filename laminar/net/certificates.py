"""TLS contexts from a node's certificate, key and CAs, reloaded when the files change."""

from __future__ import annotations

import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NoReturn, Protocol, TypeAlias

from laminar.config import TlsConfig
from laminar.errors import ConfigError
from laminar.support.reloading import Reloadable, ReloadStatistics

LARGE_RECORDS: Final = "laminar-records/1"
"""The ALPN name of :mod:`laminar.net.records`. The TLS handshake authenticates the choice."""

Sides: TypeAlias = tuple[ssl.SSLContext, ssl.SSLContext]
"""The contexts of the client and of the server."""


class ContextSource(Protocol):
    """Gives the TLS context of each connection."""

    names_nodes: bool
    """Whether a certificate identifies one node. If not, it proves that the peer has a key."""

    def context(self, *, server_side: bool) -> ssl.SSLContext:
        """The context for the next connection."""


class Certificates:
    """A node's certificate, key and CAs, reloaded when the files change.

    Raises :class:`~laminar.errors.ConfigError` when the initial load fails.
    """

    names_nodes = True

    def __init__(self, config: TlsConfig) -> None:
        files = config.certificate, config.key, config.ca
        self._contexts = Reloadable(files, lambda: _contexts(config))

    def context(self, *, server_side: bool) -> ssl.SSLContext:
        """The context for the next connection."""
        self._contexts.refresh()
        return self._contexts.value[server_side]

    def statistics(self) -> ReloadStatistics:
        return self._contexts.statistics()


def trusting(
    authorities: str | None, certificate: str | None = None, key: str | None = None
) -> ssl.SSLContext:
    """An HTTPS client context with the given or the system's CAs, and an optional certificate.

    Raises :class:`~laminar.errors.ConfigError` when a PEM file cannot be used.
    """
    try:
        context = ssl.create_default_context(cafile=authorities)
    except OSError as error:
        raise ConfigError(
            f"the CA certificates in {authorities} cannot be used ({reason_of(error)})"
        ) from error
    if certificate:
        try:
            context.load_cert_chain(certificate, key, password="")  # never prompt
        except OSError as error:
            raise ConfigError(
                f"cannot use the client certificate {certificate} with key {key or certificate} "
                f"({reason_of(error)}): they must be matching, unencrypted PEM files"
            ) from error
    return context


def contexts_in_memory(certificate: str, key: str, ca: str, *, large_records: bool) -> Sides:
    """The contexts for PEM text, so that the key is never stored."""
    sides = _mutual_contexts(large_records=large_records)
    for context in sides:
        with _pipe(certificate) as certificate_path, _pipe(key) as key_path:
            context.load_cert_chain(certificate_path, key_path)
        context.load_verify_locations(cadata=ca)
    return sides


def _mutual_contexts(*, large_records: bool) -> Sides:
    sides = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    for context in sides:
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False  # nodes move between hosts: see certified()
        context.verify_mode = ssl.CERT_REQUIRED
        context.options |= ssl.OP_NO_TICKET
        if large_records:
            context.set_alpn_protocols([LARGE_RECORDS])
    sides[1].num_tickets = 0
    return sides


def _contexts(config: TlsConfig) -> Sides:
    sides = _mutual_contexts(large_records=config.large_records)
    for context in sides:
        try:
            context.load_cert_chain(config.certificate, config.key, password=_refuse_encrypted)
        except OSError as error:  # includes ssl.SSLError
            raise ConfigError(
                f"TlsConfig: the certificate {config.certificate} and the key {config.key} cannot "
                f"be used ({reason_of(error)}); they must be matching PEM files"
            ) from error
        try:
            context.load_verify_locations(config.ca)
        except OSError as error:
            raise ConfigError(
                f"TlsConfig: the CA certificates in {config.ca} cannot be used "
                f"({reason_of(error)}); expected a PEM file with at least one certificate"
            ) from error
    return sides


@contextmanager
def _pipe(text: str) -> Iterator[str]:
    """A path at which this process reads the short ``text``: ``ssl`` takes keys only by path."""
    reader, writer = os.pipe()
    try:
        with os.fdopen(writer, "w") as file:
            file.write(text)
        yield f"/dev/fd/{reader}"
    finally:
        os.close(reader)


def _refuse_encrypted() -> NoReturn:
    raise ConfigError(
        "TlsConfig: the key is encrypted, and passphrases are not supported: decrypt it"
    )


def reason_of(error: OSError) -> str:
    """The reason that OpenSSL or the operating system gives for ``error``."""
    if isinstance(error, ssl.SSLError):
        return error.reason or str(error)
    return error.strerror or str(error)
