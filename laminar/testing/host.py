"""Deprecated location of :class:`laminar.testing.network.SimulatedHost`."""

from laminar.support.deprecation import deprecated
from laminar.testing.network import SimulatedHost

__all__ = ["SimulatedHost"]

deprecated(__name__, "import SimulatedHost from laminar.testing.network")
