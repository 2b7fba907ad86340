"""Deprecated alias of :mod:`laminar.storage.cloud.object_store`."""

from laminar.storage.cloud.object_store import ObjectStore
from laminar.support.deprecation import deprecated

__all__ = ["ObjectStore"]

deprecated(__name__, "import laminar.storage.cloud.object_store")
