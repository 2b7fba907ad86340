"""Deprecated features that need code of their own; see ``docs/upgrading.md``."""
