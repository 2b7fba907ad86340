"""Corrects the references to groups in the replacement text of ``regexp_replace``."""

from __future__ import annotations

import re
from typing import Final

from laminar.errors import QueryError
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import fail_if

_REFERENCE: Final = re.compile(r"\$(\$|\d+|\w+|(?=\\))", re.ASCII)
"""Matches ``$$``, ``$1``, ``$name``, and a dollar sign before a backslash."""
_BARE_REFERENCE: Final = r"(^|[^$])(\$\$)*\$[0-9A-Za-z_\\]"
_BARE_DOLLAR: Final = (
    "a computed replacement of regexp_replace has a bare $: write $$ for a dollar sign, and ${1} "
    "for a group"
)
_GROUP_START: Final = re.compile(r"\\.|(\((?!\?[^P<]))")
"""Captures the parenthesis that opens a capturing group, and skips escaped characters."""


def delimit_group_references(node: Expr, catalog: Catalog) -> Expr:
    """Put braces around each group that a constant replacement refers to.

    DataFusion reads ``'$1_$2'`` as the groups ``1_`` and ``2``, and inserts nothing for a group
    that the pattern lacks. So this call gives ``b`` instead of ``a_b``::

        before: regexp_replace('ab', '(a)(b)', '$1_$2')
        after:  regexp_replace('ab', '(a)(b)', '${1}_${2}')

    Raises :class:`~laminar.errors.QueryError` for a missing group, as in ``'$USD'``.
    """
    if node.op != "regexp_replace" or len(node.args) < 3 or node.op in catalog.user_functions:
        return node
    value, pattern, replacement, *flags = node.args
    if not replacement.is_constant:
        catalog.faults.add(Fault.PATTERN)
        is_bare = ex.call("regexp_like", replacement, ex.string(_BARE_REFERENCE))
        return fail_if(is_bare, _BARE_DOLLAR, node)
    replacement_text = catalog.constant_text(replacement)
    if "$" not in replacement_text:
        return node
    pattern_text = catalog.constant_text(pattern)

    def delimit(reference: re.Match[str]) -> str:
        group = reference[1]
        if group in ("$", ""):
            # DataFusion turns \1 into ${1}, so the dollar sign of $\1 must be escaped too.
            return "$$"
        if pattern_text and not _may_have_group(pattern_text, group):
            raise QueryError(
                f"invalid query: the pattern {pattern_text!r} of regexp_replace "
                f"has no group ${group}: "
                "write $$ for a dollar sign, and ${1} for a group that other text follows"
            )
        return "${" + group + "}"

    corrected_text = _REFERENCE.sub(delimit, replacement_text)
    if corrected_text == replacement_text:
        return node
    catalog.faults.add(Fault.PATTERN)
    return node.with_args([value, pattern, ex.string(corrected_text), *flags])


def _may_have_group(pattern_text: str, group: str) -> bool:
    if group.isdecimal():
        group_count = _GROUP_START.findall(pattern_text).count("(")
        return int(group) <= group_count
    return f"<{group}>" in pattern_text
