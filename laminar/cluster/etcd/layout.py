"""Key layout in etcd: ``<prefix>/<node>/<key>``, in UTF-8.

A ``/`` or ``%`` in a node id is percent-encoded, so that the first ``/`` after the prefix ends the
id. The key follows unescaped.
"""

from __future__ import annotations

from typing import Final, TypeAlias
from urllib.parse import quote, unquote

from laminar.cluster.kv import check_key
from laminar.errors import ConfigError
from laminar.model import NodeId, node_id

VERSION: Final = 1
"""Version of this layout and of the metadata store's; stored in ``<prefix>.format``."""

Cell: TypeAlias = tuple[NodeId, str]
"""A key of a node."""

_PLAIN: Final = "!\"#$&'()*+,:;<=>?@[\\]^`{|}"


class Layout:
    """The keys of one cluster."""

    def __init__(self, prefix: str) -> None:
        self._root = prefix.encode() + b"/"

    @property
    def everything(self) -> tuple[bytes, bytes]:
        """The cluster's key range: inclusive start, exclusive end."""
        return self._root, self._root[:-1] + b"0"

    def key(self, node: NodeId, key: str) -> bytes:
        """The etcd key for ``key`` of ``node``."""
        return self._root + quote(node, safe=_PLAIN).encode() + b"/" + key.encode()

    def cell(self, path: bytes) -> Cell | None:
        """Parse ``path`` into a node and a key; return ``None`` if it is not a node's key."""
        if not path.startswith(self._root):
            return None
        name, slash, key = path[len(self._root) :].partition(b"/")
        if not slash:
            return None
        try:
            cell = node_id(unquote(name.decode())), check_key(key.decode())
        except (ConfigError, UnicodeDecodeError):
            return None
        # Accept only the canonical encoding, or two etcd keys could map to one cell.
        return cell if self.key(*cell) == path else None
