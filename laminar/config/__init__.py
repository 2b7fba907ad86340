"""Settings and limits, validated on construction.

Each class raises :class:`~laminar.errors.ConfigError` for an out-of-range or conflicting value.
"""

from laminar.support.lazy_exports import export_lazily

__getattr__ = export_lazily(globals())
