"""Corrects patterns and their replacements, and a function that cannot mix text types."""

from __future__ import annotations

import re
from typing import Final

import pyarrow as pa

from laminar.errors import QueryError
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import fail_if

_FLAGS_BY_REGEX_OPERATOR: Final = {"~": "", "~*": "i", "!~": "", "!~*": "i"}
_SIMILAR_TOKEN: Final = re.compile(r"\\.|\[\^?\]?(?:\[:\w+:\]|[^\]])*\]|.", re.DOTALL)
"""Matches an escaped character, a character class in brackets, or any other character."""
_REGEX_BY_SIMILAR_TOKEN: Final = {"%": ".*", "_": ".", ".": r"\.", "^": r"\^", "$": r"\$"}

_REFERENCE: Final = re.compile(r"\$(\$|\d+|\w+|(?=\\))", re.ASCII)
"""Matches ``$$``, ``$1``, ``$name``, and a dollar sign before a backslash."""
_BARE_REFERENCE: Final = r"(^|[^$])(\$\$)*\$[0-9A-Za-z_\\]"
_BARE_DOLLAR: Final = (
    "a computed replacement of regexp_replace has a bare $: write $$ for a dollar sign, and ${1} "
    "for a group"
)
_GROUP_START: Final = re.compile(r"\\.|(\((?!\?[^P<]))")
"""Captures the parenthesis that opens a capturing group, and skips escaped characters."""


def correct_pattern_match(node: Expr, catalog: Catalog) -> Expr:
    """Replace ``SIMILAR TO``, and some uses of ``~``, with ``regexp_match``.

    DataFusion takes the pattern of ``SIMILAR TO`` for a regular expression, so this condition is
    false for ``'abc'``::

        before: s SIMILAR TO 'a%'
        after:  CASE WHEN s IS NOT NULL THEN regexp_match(s, '(?s)^(?:a.*)$') IS NOT NULL END

    DataFusion also simplifies a regular expression wrongly if it is ``.*`` or has an escaped
    backslash. For a null, ``s ~ '.*'`` is false instead of null.
    """
    if node.op != "SIMILARTO" and node.op not in _FLAGS_BY_REGEX_OPERATOR:
        return node
    value, pattern = node.args
    pattern_text = catalog.value_of(pattern) if pattern.is_constant else None
    if node.op == "SIMILARTO":
        if not pattern.is_constant or " ESCAPE " in node.template:
            raise QueryError(
                "invalid query: SIMILAR TO requires a constant pattern without ESCAPE: "
                "use regexp_like"
            )
        if pattern_text is not None:
            pattern = ex.string(_similar_to_regex(pattern_text or ""))
    elif not _is_simplified_wrongly(pattern_text):
        return node

    catalog.faults.add(Fault.PATTERN)
    arguments = [value, pattern]
    if flags := _FLAGS_BY_REGEX_OPERATOR.get(node.op):
        arguments.append(ex.string(flags))
    result = ex.postfix("IS NOT NULL", ex.call("regexp_match", *arguments))
    if node.op.startswith("!") or " NOT SIMILAR " in node.template:
        result = ex.negated(result)
    return ex.unless_null([value, pattern], result)


def _similar_to_regex(pattern_text: str) -> str:
    tokens = _SIMILAR_TOKEN.findall(pattern_text)
    regex = "".join(_REGEX_BY_SIMILAR_TOKEN.get(token, token) for token in tokens)
    return f"(?s)^(?:{regex})$"


def _is_simplified_wrongly(regex: object) -> bool:
    return isinstance(regex, str) and (regex == ".*" or "\\\\" in regex)


def translate_like_escape(node: Expr, catalog: Catalog) -> Expr:
    r"""Rewrite a ``LIKE`` pattern so that its escape character is the backslash.

    DataFusion supports no other escape character, and fails the query::

        before: s LIKE 'a#_b' ESCAPE '#'
        after:  s LIKE 'a\_b'
    """
    if node.op not in ("LIKE", "ILIKE"):
        return node
    # The escape character is no operand, but part of the template: ({0} LIKE {1} ESCAPE '#')
    template_start, _, escape = node.template.removesuffix("')").rpartition(" ESCAPE '")
    if not template_start or len(escape) != 1 or escape == "\\":
        return node
    catalog.faults.add(Fault.PATTERN)
    pattern_text = catalog.value_of(node.args[1])
    pattern = ex.NULL
    if pattern_text is not None:
        pattern = ex.string(_escape_with_backslashes(pattern_text or "", escape))
    return Expr(node.op, f"{template_start})", [node.args[0], pattern])


def _escape_with_backslashes(pattern_text: str, escape: str) -> str:
    """Put a backslash in place of each escape character, and before each plain backslash."""
    return re.sub(rf"{re.escape(escape)}(.)|(\\)", r"\\\1\2", pattern_text, flags=re.DOTALL)


def unify_text_types(node: Expr, catalog: Catalog) -> Expr:
    """Give both arguments of ``levenshtein`` the same type.

    DataFusion fails if only the second argument is a large string, as in Iceberg tables::

        before: levenshtein('a', name)
        after:  levenshtein(arrow_cast('a', 'LargeUtf8'), arrow_cast(name, 'LargeUtf8'))
    """
    if node.op != "levenshtein":
        return node
    argument_types = list(map(catalog.type_of, node.args))
    if argument_types != [pa.string(), pa.large_string()]:
        return node
    catalog.faults.add(Fault.TEXT_TYPES)
    return node.with_args([ex.cast(argument, "LargeUtf8") for argument in node.args])


def delimit_group_references(node: Expr, catalog: Catalog) -> Expr:
    """Put braces around each group that a constant replacement refers to.

    DataFusion reads ``'$1_$2'`` as the groups ``1_`` and ``2``, and inserts nothing for a group
    that the pattern lacks. So this call gives ``b`` instead of ``a_b``::

        before: regexp_replace('ab', '(a)(b)', '$1_$2')
        after:  regexp_replace('ab', '(a)(b)', '${1}_${2}')

    Raises :class:`~laminar.errors.QueryError` for a missing group, as in ``'$USD'``.
    """
    if node.op != "regexp_replace" or len(node.args) < 3:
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
