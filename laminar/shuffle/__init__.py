"""The data plane: sender, receiver, exchange and their supporting components.

``sender`` and ``receiver`` are the two ends of a connection; ``outbound`` and ``inbound`` hold
their sessions. On top, ``exchange`` streams rows with barriers, ``partitioned`` collects a bounded
shuffle on the receivers, and ``retained`` keeps a task's output until others fetch it.

``from laminar.shuffle import ShuffleSender`` is equivalent to ``from laminar import
ShuffleSender``.
"""

from __future__ import annotations

from importlib import import_module

TYPE_CHECKING = False  # type checkers treat it as True; avoids the cost of importing typing
if TYPE_CHECKING:
    from laminar.shuffle.exchange.exchange import Exchange
    from laminar.shuffle.receiver import ShuffleReceiver
    from laminar.shuffle.sender import ShuffleSender

__all__ = ["Exchange", "ShuffleReceiver", "ShuffleSender"]


def __getattr__(name: str) -> object:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value: object = getattr(import_module("laminar"), name)
    return value
