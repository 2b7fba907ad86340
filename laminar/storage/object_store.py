"""Deprecated alias of :mod:`laminar.storage.cloud.object_store`."""

from laminar.deprecation import deprecated
from laminar.storage.cloud.object_store import ObjectStore

__all__ = ["ObjectStore"]

deprecated(__name__, "import laminar.storage.cloud.object_store")
