"""Deprecated alias of :mod:`laminar.security.keyring_file`."""

from laminar.security.keyring_file import create, load, save
from laminar.support.deprecation import deprecated

__all__ = ["create", "load", "save"]

deprecated(__name__, "import laminar.security.keyring_file")
