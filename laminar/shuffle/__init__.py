"""The data plane: sender, receiver, exchange and their supporting components.

``sender`` and ``receiver`` are the two ends of a connection; ``outbound`` and ``inbound`` hold
their sessions. On top, ``exchange`` streams rows with barriers, ``partitioned`` collects a bounded
shuffle on the receivers, and ``retained`` keeps a task's output until others fetch it.

``from laminar.shuffle import ShuffleSender`` is equivalent to ``from laminar import
ShuffleSender``.
"""

from laminar.support.lazy_exports import export_lazily

__getattr__ = export_lazily(globals())
