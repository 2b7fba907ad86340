"""Corrections of single scalar functions and operators.

- ``casts``: casts through which orders and comparisons must not pass, and texts without seconds.
- ``list_nulls``: searches in lists that have nulls.
- ``literals``: exact arithmetic and comparisons with literals such as ``0.07``.
- ``overflow``: an error instead of a number that wraps around.
- ``unsigned``: integer division of unsigned 64-bit integers.
- ``date_patterns``: the patterns of ``to_char`` and ``to_timestamp``.
- ``strings``: ``LIKE``, ``SIMILAR TO``, ``~``, ``regexp_replace`` and ``levenshtein``.
- ``structs``: the fields of a null struct.
- ``simplification``: identities that DataFusion applies although they do not always hold.
"""
