"""``WriteHints``, which a driver imports without the rest of the write path."""

from typing import NamedTuple


class WriteHints(NamedTuple):
    """Facts that a batch job knows about its own writes. Hints change the cost, not the result."""

    are_immutable: bool = False
    """Whether the batches never change, so that they can be kept without a copy."""
    neighbours: int = 1
    """The number of consecutive partitions that a reader fetches at once."""
    block_bytes: int = 512 << 10
    """The bytes to collect per partition, which become a block without concatenation."""
