"""The logger that gets each loss, retry and warning of a job when it happens."""

import logging
from collections.abc import Sequence

events_log = logging.getLogger(__name__)


def log_new_events(events: Sequence[str], logged: int) -> int:
    """Log all but the first ``logged`` events, and return ``logged`` for the next call."""
    for text in events[logged:]:
        events_log.warning("%s", text)
    return len(events)
