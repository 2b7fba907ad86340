"""Deprecated alias of :mod:`laminar.security.keyring_file`."""

from laminar.deprecation import deprecated
from laminar.security.keyring_file import create, load, save

__all__ = ["create", "load", "save"]

deprecated(__name__, "import laminar.security.keyring_file")
