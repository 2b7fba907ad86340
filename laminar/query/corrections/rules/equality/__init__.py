"""Corrections of equality and order, where DataFusion compares representations instead of values.

- ``canonical``: maps equal floats, or equal intervals, to the same representation.
- ``comparisons``: applies that mapping to ``=``, ``<``, ``IN``, ``nullif`` and the like.
- ``canonical_keys``: applies that mapping to the keys of sorts, groups and windows.
- ``null_safe_joins``: replaces ``IS NOT DISTINCT FROM`` with plain equalities.
"""
