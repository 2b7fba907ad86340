"""Why a contestant has no result. Imports nothing, because every peer's interpreter loads it."""


class ChildError(Exception):
    """A contestant died, timed out or produced a wrong result."""


class PeerMissing(Exception):
    """A contestant cannot run on this machine; the message says what is missing."""
