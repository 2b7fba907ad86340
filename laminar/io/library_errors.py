"""Error messages of the table libraries."""

from __future__ import annotations

import re
from typing import Final

from laminar.storage.cloud.failures import with_remedy
from laminar.support.redaction import without_secrets

REASON_MAX: Final = 500


def library_reason(error: BaseException) -> str:
    """An error of these libraries in one line; ``deltalake`` uses several, in colour."""
    lines = re.sub(r"\x1b\[[0-9;]*m|↳", "", without_secrets(str(error))).splitlines()
    summary = ": ".join(filter(None, map(str.strip, lines)))[:REASON_MAX] or type(error).__name__
    return with_remedy(summary, error)
