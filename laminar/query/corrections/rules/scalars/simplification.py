"""Rules for each node of an expression: functions, operators and their simplification."""

from __future__ import annotations

import re
from collections import Counter
from decimal import Context, Decimal
from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.errors import QueryError
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr, defined
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import failing, unsimplified

_EXACT: Final = Context(prec=100)
_DIGITS_MAX: Final = 76
_INVERSES: Final = ("log", "power", "pow")
_XOR: Final = ("^", "#", "XOR")
_MATCHES: Final = {"~": "", "~*": "i", "!~": "", "!~*": "i"}
_MEMBERSHIP: Final = ("array_has", "array_contains", "list_has", "list_contains")
_SIMILAR_PART: Final = re.compile(r"\\.|\[\^?\]?(?:\[:\w+:\]|[^\]])*\]|.", re.DOTALL)


def exact_literals(node: Expr, catalog: Catalog) -> Expr:
    """``0.06 + 0.01`` is 0.07, although a literal with a point is a double."""
    operation = {"+": _EXACT.add, "-": _EXACT.subtract, "*": _EXACT.multiply}.get(node.op)
    if not operation or {arg.op for arg in node.args} != {"NUMBER"}:
        return node
    texts = [arg.key.strip("()") for arg in node.args]
    if "." not in "".join(texts) or "e" in "".join(texts).lower():
        return node
    catalog.faults.add(Fault.EXACT_LITERALS)
    return ex.number(format(operation(*map(Decimal, texts)), "f"))


def decimal_comparison(node: Expr, catalog: Catalog) -> Expr:
    """DataFusion scales a literal to 15 places as a double, so no price would equal 99999.99."""
    if node.op not in (*ex.COMPARISONS, "IN") or not any(map(_is_misread, node.args)):
        return node
    kinds: list[Any] = [catalog.type_of(it) for it in node.args if _fraction(it) is None]
    decimals = [it for it in kinds if pat.is_decimal(it)]
    if not decimals or any(map(pat.is_floating, kinds)):
        return node
    values = [it for it in map(_fraction, node.args) if it is not None]
    scale = max(*(it.scale for it in decimals), *(-int(it.as_tuple().exponent) for it in values))
    whole = max(
        *(it.precision - it.scale for it in decimals), *(it.adjusted() + 1 for it in values)
    )
    if (digits := max(0, whole) + scale) > _DIGITS_MAX:
        return node
    catalog.faults.add(Fault.EXACT_LITERALS)
    kind = f"Decimal{128 if digits <= _DIGITS_MAX // 2 else 256}({digits}, {scale})"
    return node.over(
        arg if (value := _fraction(arg)) is None else ex.cast(ex.string(f"{value:f}"), kind)
        for arg in node.args
    )


def _fraction(node: Expr) -> Decimal | None:
    """The value of a literal that DataFusion takes for a double."""
    if node.op == "NEGATIVE" and (value := _fraction(node.args[0])) is not None:
        return value.copy_negate()
    is_double = node.op == "NUMBER" and re.search(r"[.eE]|\d{20}", node.key)
    return Decimal(node.key.strip("()")) if is_double else None


def _is_misread(node: Expr) -> bool:
    value = _fraction(node)
    if value is None or value.adjusted() > _DIGITS_MAX:
        return False
    return round(float(value) * 1e15) != value.scaleb(15, _EXACT)


def null_struct(node: Expr, catalog: Catalog) -> Expr:
    """The arrays of a struct's fields have any values where the struct is null."""
    is_field = node.op == "get_field" or (node.op == "ACCESS" and node.args[-1].op == "STRING")
    if not is_field or not pat.is_struct(catalog.type_of(node.args[0])):
        return node
    catalog.faults.add(Fault.NULL_STRUCT)
    return ex.case(ex.postfix("IS NOT NULL", node.args[0]), node)


def patterns(node: Expr, catalog: Catalog) -> Expr:
    """DataFusion runs SIMILAR TO as a regular expression, and some of those as a wrong LIKE."""
    if node.op != "SIMILARTO" and node.op not in _MATCHES:
        return node
    value, pattern = node.args
    text = catalog.value_of(pattern) if pattern.is_constant else None
    if node.op == "SIMILARTO":
        if not pattern.is_constant or " ESCAPE " in node.template:
            raise QueryError(
                "invalid query: SIMILAR TO requires a constant pattern without ESCAPE: "
                "use regexp_like"
            )
        plain = {"%": ".*", "_": ".", ".": r"\.", "^": r"\^", "$": r"\$"}
        parts = (plain.get(part, part) for part in _SIMILAR_PART.findall(text or ""))
        pattern = pattern if text is None else ex.string(f"(?s)^(?:{''.join(parts)})$")
    elif not isinstance(text, str) or not (text == ".*" or "\\\\" in text):
        return node
    catalog.faults.add(Fault.PATTERN)
    flags = _MATCHES.get(node.op)
    args = [value, pattern, ex.string(flags)] if flags else [value, pattern]
    found = ex.postfix("IS NOT NULL", ex.call("regexp_match", *args))
    is_negated = node.op.startswith("!") or " NOT SIMILAR " in node.template
    known = ex.all_of(ex.postfix("IS NOT NULL", arg) for arg in (value, pattern))
    return ex.case(known, ex.negated(found) if is_negated else found)


def large_text(node: Expr, catalog: Catalog) -> Expr:
    """``levenshtein('a', name)`` fails if only ``name`` is a large string, as in Iceberg tables."""
    if node.op != "levenshtein" or node.op in catalog.user_functions:
        return node
    if list(map(catalog.type_of, node.args)) != [pa.string(), pa.large_string()]:
        return node
    catalog.faults.add(Fault.TEXT_TYPES)
    return node.over([ex.cast(text, "LargeUtf8") for text in node.args])


def like_escape(node: Expr, catalog: Catalog) -> Expr:
    """DataFusion has only the backslash."""
    head, _, escape = node.template.removesuffix("')").rpartition(" ESCAPE '")
    if node.op not in ("LIKE", "ILIKE") or not head or len(escape) != 1 or escape == "\\":
        return node
    catalog.faults.add(Fault.PATTERN)
    text = catalog.value_of(node.args[1])
    parts = re.findall(f"{re.escape(escape)}?.", text or "", re.DOTALL)
    pattern = "".join(f"\\{it[-1]}" if len(it) > 1 or it == "\\" else it for it in parts)
    return Expr(
        node.op, f"{head})", [node.args[0], ex.NULL if text is None else ex.string(pattern)]
    )


def shifts(node: Expr, catalog: Catalog) -> Expr:
    """DataFusion takes the distance modulo the width."""
    if node.op not in ("<<", ">>") or not pat.is_integer(kind := catalog.type_of(node)):
        return node
    distance = node.args[1]
    if distance.key.isdecimal() and int(distance.key) < kind.bit_width:
        return node
    catalog.faults.add(Fault.OVERFLOW)
    bounds = (
        ex.infix("<", distance, ex.number(0)),
        ex.infix(">=", distance, ex.number(kind.bit_width)),
    )
    message = f"a shift must be by 0 to {kind.bit_width - 1} bits: test its distance with CASE"
    return failing(ex.infix("OR", *bounds), message, node)


def simplification(node: Expr, catalog: Catalog) -> Expr:
    """The simplifier applies identities that fail for nulls, fractions or negative numbers."""
    hidden = _misread_arguments(node, catalog)
    is_list = node.op == "IN" and any(it == ex.NULL or not it.is_constant for it in node.args[1:])
    # The estimate of a filter fails on it.
    is_days = node.op == "-" and all(pat.is_date(catalog.type_of(arg)) for arg in node.args)
    if not (hidden or is_list or is_days):
        return node
    catalog.faults.add(Fault.SIMPLIFICATION)
    if not hidden:
        return unsimplified(node)
    return node.over(unsimplified(it) if n in hidden else it for n, it in enumerate(node.args))


def _misread_arguments(node: Expr, catalog: Catalog) -> list[int]:
    ops = [defined(arg).op for arg in node.args]
    if node.op in ("AND", "OR"):  # lists on one operand are merged, and an empty one is never null
        operands = [_listed_operand(arg) for arg in node.args]
        counts = Counter(filter(None, operands))
        return [index for index, it in enumerate(operands) if it and counts[it] > 1]
    if node.op in _INVERSES or node.op in ("&", "|"):  # a minus is taken for a bitwise NOT
        others = _INVERSES if node.op in _INVERSES else ("NEGATIVE",)
        return [index for index, op in enumerate(ops) if op in others]
    is_first = (
        node.op in _XOR
        or (node.op in _MEMBERSHIP and ops[0] == "make_array")
        or (node.op == "%" and node.args[1].is_constant and pat.is_decimal(catalog.type_of(node)))
    )
    return [0] * is_first


def _listed_operand(test: Expr) -> Expr | None:
    """The operand of IN or NOT IN, or of equalities that the simplifier turns into one."""
    test = test.args[0] if test.op == "NOT" else test
    if test.op == "IN":
        return test.args[0]
    if test.op == "OR" and all(arg.op in ("=", "IN") for arg in test.args):
        return test.args[0].args[0]
    return None
