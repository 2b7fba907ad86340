"""The logger that gets each loss, retry and warning of a job when it happens."""

import logging

events_log = logging.getLogger(__name__)
