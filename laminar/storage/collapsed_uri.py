"""Refuses URIs that ``pathlib`` has reduced to one slash, like ``s3:/bucket/folder``.

Such a name is a relative path. Writing to it would create a local folder, named after the
credentials if the URI has any.
"""

from __future__ import annotations

import logging
import os
import re
from functools import lru_cache
from typing import Final

from laminar.errors import ConfigError

_log = logging.getLogger(__name__)

_COLLAPSED: Final = re.compile(r"(s3a?|gs|gcs|az|abfss?|https?):/(?!/)[^/]*", re.IGNORECASE)


def check_not_collapsed(name: str, what: str) -> None:
    """Raise :class:`~laminar.errors.ConfigError` for such a name; ``what`` is its purpose.

    It is accepted with a warning if the local folder ``s3:/bucket`` exists, which may be a mount
    point or hold the data of an earlier release.
    """
    if not (found := _COLLAPSED.match(name)):
        return
    if not os.path.isdir(found[0]):
        raise ConfigError(
            f"{what} must be a local path or a URI, but has one slash after its scheme: {name} "
            f"(write {found[1]}://, and pass a URI as a string, not as a pathlib.Path)"
        )
    _warn_once(what, found[1])


@lru_cache
def _warn_once(what: str, scheme: str) -> None:
    _log.warning("%s is in the local folder '%s:'; a URI needs two slashes", what, scheme)
