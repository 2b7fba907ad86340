"""State file: persists a node's incarnation, so that it increases across restarts."""

from __future__ import annotations

from pathlib import Path

from laminar.errors import ConfigError
from laminar.model import Incarnation
from laminar.support.access import file_mode_in
from laminar.support.durable import replace_file
from laminar.support.format_versions import check_header


class IncarnationFile:
    """Stores a node's incarnation in a file, so that the next one is higher.

    This holds even if the clock moves back. The file contains one number.
    """

    def __init__(self, path: str | Path) -> None:
        """Raises :class:`~laminar.errors.ConfigError` if the file is unreadable or invalid."""
        self._path = Path(path)
        self._last = self._read()

    def begin(self, wall_ns: int) -> Incarnation:
        """Persist and return the incarnation of a process that starts at ``wall_ns``."""
        incarnation = Incarnation(max(wall_ns, self._last + 1))
        self.note(incarnation)
        return incarnation

    def note(self, incarnation: int) -> None:
        """Persist ``incarnation`` if it is higher than the stored one.

        Raises :class:`~laminar.errors.ConfigError` when the file cannot be written.
        """
        if incarnation <= self._last:
            return
        try:
            replace_file(self._path, b"%d\n" % incarnation, file_mode_in(self._path.parent))
        except OSError as error:
            raise ConfigError(
                f"cannot write the state file {self._path}: {error.strerror}; the node's next "
                "incarnation might be mistaken for an older one"
            ) from error
        self._last = incarnation

    def _read(self) -> int:
        try:
            data = self._path.read_bytes()
            check_header("incarnation", self._path, data, 1)
            text = data.decode("ascii").strip()
        except FileNotFoundError:
            return 0
        except (OSError, UnicodeDecodeError) as error:
            raise ConfigError(f"cannot read the state file {self._path}: {error}") from error
        if not text.isdigit() or len(text) > 19:
            raise ConfigError(
                f"the state file {self._path} contains the invalid incarnation {text[:40]!r}; "
                "delete it if this node's clock is correct"
            )
        return int(text)
