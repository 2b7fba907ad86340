"""Finds a partly read file that was renamed within a local folder, as by the rotation of logs.

Invariant: the lane that has begun a file finishes it, under the name by which it began, and up to
the size that it had then. The lane of the present name reads only what follows. So a checkpoint may
have the progress of either one without that of the other.
"""

from __future__ import annotations

from laminar.errors import InputError
from laminar.flow.connectors.sources import START_OVER
from laminar.flow.connectors.watching.contents import starts_with
from laminar.flow.connectors.watching.lanes import inode_of
from laminar.flow.connectors.watching.names import originals
from laminar.flow.connectors.watching.watcher import Watcher
from laminar.io.hive import keys_of
from laminar.io.location import below
from laminar.io.read.access.input_file import fingerprint, is_of_prefix
from laminar.io.read.plan import Rules
from laminar.io.read.sources import reason
from laminar.state.snapshot import Json
from laminar.support.paths import is_uri
from laminar.support.redaction import without_secrets


class PartlyRead:
    """Each ``begun`` is an entry of ``Lane.begun``. Methods block."""

    def __init__(self, root: str, rules: Rules, watcher: Watcher) -> None:
        self._root, self._rules, self._watcher = root, rules, watcher

    def present_name(self, name: str, begun: Json) -> str | None:
        """Where the last listing has the file that was begun as ``name``, if anywhere."""
        if name in self._watcher and self._has_fingerprint(name, begun):
            return name
        alike = sorted(other for other in self._watcher if self._is_alike(name, begun, other))
        return next((other for other in alike if self._has_fingerprint(other, begun)), None)

    def is_renamed_to(self, name: str, begun: Json, other: str) -> bool:
        """Whether ``other`` is the :meth:`present_name`. Cheap if it is not."""
        return self._is_alike(name, begun, other) and self.present_name(name, begun) == other

    def _is_alike(self, name: str, begun: Json, other: str) -> bool:
        """A move in a bucket cannot be told from a new delivery of the same content."""
        if other == name or is_uri(self._root):
            return False
        size_bytes, modified_ns = self._watcher.stamp(other)
        if is_of_prefix(begun["of"]):
            version = begun["version"]
            is_alike = (
                version[:2] == [size_bytes, modified_ns]
                or self._watcher.trace(other) == inode_of(version)
                or (size_bytes >= version[0] and name in originals(other))
            )
        else:
            is_alike = begun["of"].startswith(f"{size_bytes} {modified_ns} ")
        return is_alike and keys_of(other) == keys_of(name)

    def _has_fingerprint(self, name: str, begun: Json) -> bool:
        location = below(self._root, name)
        if is_of_prefix(begun["of"]):
            return starts_with(location, begun["version"])
        try:
            return bool(fingerprint(location, self._rules) == begun["of"])
        except FileNotFoundError:
            return False
        except OSError as error:
            raise InputError(f"{without_secrets(location)}: {reason(error)}") from error


def interrupted(location: str, *, is_gone: bool) -> InputError:
    """The error for a file that has unread rows, but is no longer as it was."""
    problem = "changed since the last checkpoint, when it was partially read"
    if is_gone:
        problem = "moved away before it was fully read"
    return InputError(
        f"{without_secrets(location)}: {problem}. If it was just renamed within a local folder, "
        "run the job again. Otherwise, give any new file of that name another name, and move the "
        f"partly read file back, with its content and modification time; or {START_OVER}"
    )
