"""The path under which the pickled statistics of releases name this class."""

from laminar.support.reloading import ReloadStatistics

__all__ = ["ReloadStatistics"]
