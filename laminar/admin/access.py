"""The tokens of an HTTP server, and the challenge from which a client derives one.

Invariant: a token opens one server until that server stops, and a client sends a derived token only
to an address at which a server has proved the key. Another user who binds that address therefore
learns no token, even by relaying the requests to a real server.

A token is an HMAC of the server's random nonce. A 401 response has that nonce and, for each key, a
proof: an HMAC of the nonce and of the address at which the server received the request.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Sequence
from dataclasses import dataclass

from laminar.config.secret_file import read_secret
from laminar.errors import ConfigError
from laminar.security.keyring import Keyring
from laminar.security.user_key import UserKeyring, user_keyring


@dataclass(frozen=True, slots=True)
class Challenge:
    """What a server tells a client that has no valid token. It reveals no key and no token."""

    nonce: str
    proofs: tuple[str, ...]

    def token(self, keys: Sequence[bytes], addr: str) -> str | None:
        """The token, if the server has proved one of ``keys`` at the numeric address ``addr``."""
        for key in keys:
            if _proof(key, self.nonce, addr) in self.proofs:
                return _token(key, self.nonce)
        return None


class Access:
    """Admits the user who runs a server, and the holders of its keys or of its token file."""

    def __init__(self, keyring: Keyring | None, token_file: str | None) -> None:
        """Raises :class:`~laminar.errors.ConfigError` for an unusable file, or without any key."""
        if token_file is not None:
            read_secret(token_file, "admin token")  # fail now, not at the first request
        self._token_file = token_file
        self._nonce = secrets.token_hex(16)
        self._configured = None if isinstance(keyring, UserKeyring) else keyring
        self._user_keys: tuple[bytes, ...] = ()
        try:
            self._user_keys = user_keyring().keys
        except ConfigError:
            if self._configured is None:  # otherwise it also runs on a read-only file system
                raise

    @property
    def token(self) -> str:
        """The token for the server's link."""
        return _token(self._keys()[0], self._nonce)

    def challenge(self, addr: str, *, is_local: bool) -> Challenge:
        """The challenge for a request to ``addr``. The user's key serves only this machine."""
        proofs = (_proof(key, self._nonce, addr) for key in self._keys(of_user=is_local))
        return Challenge(self._nonce, tuple(proofs))

    def accepts(self, token: str) -> bool:
        """Whether ``token`` is valid now.

        Raises :class:`~laminar.errors.ConfigError` if that depends on an unusable token file.
        """
        given = token.encode(errors="surrogateescape")
        if any(
            hmac.compare_digest(given, _token(key, self._nonce).encode()) for key in self._keys()
        ):
            return True
        if not token or self._token_file is None:
            return False
        return hmac.compare_digest(given, read_secret(self._token_file, "admin token").encode())

    def _keys(self, *, of_user: bool = True) -> tuple[bytes, ...]:
        configured = () if self._configured is None else self._configured.keys
        return configured + self._user_keys if of_user else configured


def _token(key: bytes, nonce: str) -> str:
    return hmac.digest(key, f"laminar admin token {nonce}".encode(), "sha256").hex()


def _proof(key: bytes, nonce: str, addr: str) -> str:
    return hmac.digest(key, f"laminar admin proof {addr} {nonce}".encode(), "sha256").hex()
