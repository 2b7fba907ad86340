"""Finds the columns that a query uses as text, from its syntax alone.

The binder cannot tell, because it needs the types that this decides. Columns are therefore matched
by name, whatever their table, and through ``AS``.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final

from laminar.io.nested import is_text
from laminar.io.read.dirty_columns import TextUses
from laminar.query.corrections.binding import syntax
from laminar.query.corrections.binding.syntax import Node, variant
from laminar.query.corrections.faults import UncheckedError
from laminar.query.job import SqlJob

_TEXT_SYNTAX: Final = ("Like", "ILike", "SimilarTo", "RLike", "Trim", "Substring", "Overlay")
_TEXT_TYPES: Final = ("Text", "String", "Varchar", "Char", "Character", "CharacterVarying")
_FIRST_IS_TEXT: Final = frozenset(
    """ascii bit_length btrim char_length character_length contains ends_with initcap instr left
    len length levenshtein lower lpad ltrim md5 octet_length regexp_count regexp_extract
    regexp_like regexp_match regexp_replace repeat replace reverse right rpad rtrim sha256 split
    split_part starts_with string_agg string_to_array strpos substr substr_index substring_index
    translate upper""".split()  # noqa: SIM905
)
"""The functions whose first argument is text. Later ones may be counts or positions."""
_ALL_ARE_TEXT: Final = ("concat", "concat_ws")
_ALL_HAVE_ONE_TYPE: Final = ("nullif", "coalesce", "ifnull", "nvl")


def text_uses_of(job: SqlJob) -> TextUses:
    """The columns that the query or its views use as text."""
    parameters = job.session.parameters
    text_parameters = {name for name, value in parameters.items() if is_text(value.type)}
    operands: set[str] = set()
    compared: set[str] = set()
    renames: list[tuple[str, set[str]]] = []
    for kind, body in _variants([*job.views, job.text]):
        operands |= _names(_text_operands(kind, body))
        peers = _operands_of_one_type(kind, body)
        if any(_is_string(peer, text_parameters) for peer in peers):
            compared |= _names(peers)
        if kind == "ExprWithAlias":
            renames.append((body["alias"]["value"].lower(), _names([body["expr"]])))
    return TextUses(_with_sources(operands, renames), _with_sources(compared, renames))


def _variants(texts: Iterable[str]) -> Iterator[tuple[str, Node]]:
    for text in texts:
        try:
            statements = syntax.parse(text)
        except UncheckedError:  # compiling reports it, with an error or a note
            continue
        for node in syntax.nodes(statements):
            if len(node) == 1:
                yield variant(node)


def _text_operands(kind: str, body: Node) -> list[Node]:
    """The operands that an expression takes as text."""
    if kind in _TEXT_SYNTAX and isinstance(body, dict) and "expr" in body:
        return [body["expr"]]
    if kind == "Position":
        return [body["expr"], body["in"]]
    if kind == "BinaryOp":
        operator, _ = variant(body["op"])
        if operator == "StringConcat" or operator.endswith(("Match", "IMatch")):
            return [body["left"], body["right"]]
    if kind == "Cast" and variant(body["data_type"])[0] in _TEXT_TYPES:
        return [body["expr"]]
    name, arguments = _call(kind, body)
    if name in _FIRST_IS_TEXT:
        return arguments[:1]
    return arguments if name in _ALL_ARE_TEXT else []


def _operands_of_one_type(kind: str, body: Node) -> list[Node]:
    """The operands that an expression tests for equality, or chooses between."""
    if kind == "BinaryOp" and body["op"] in ("Eq", "NotEq", "Spaceship"):
        return [body["left"], body["right"]]
    if kind in ("IsDistinctFrom", "IsNotDistinctFrom"):
        return list(body)
    if kind == "InList":
        return [body["expr"], *body["list"]]
    if kind == "Case" and body["operand"]:
        return [body["operand"], *(branch["condition"] for branch in body["conditions"])]
    name, arguments = _call(kind, body)
    return arguments if name in _ALL_HAVE_ONE_TYPE else []


def _call(kind: str, body: Node) -> tuple[str, list[Node]]:
    """The name and the positional arguments of a function; an empty name for other nodes."""
    if kind != "Function" or "args" not in body:
        return "", []
    arguments_kind, argument_list = variant(body["args"])
    if arguments_kind != "List":
        return "", []
    arguments = []
    for argument in argument_list["args"]:
        argument_kind, value = variant(argument.get("Unnamed", "Named"))
        if argument_kind == "Expr":
            arguments.append(value)
    return syntax.names_of(body["name"])[-1], arguments


def _is_string(expression: Node, text_parameters: Collection[str]) -> bool:
    kind, body = variant(syntax.strip_parentheses(expression))
    if kind != "Value":
        return False
    literal_kind, text = variant(body["value"])
    if literal_kind == "Placeholder":
        return text[1:] in text_parameters
    return literal_kind.endswith(("String", "StringLiteral"))


def _names(expressions: Iterable[Node]) -> set[str]:
    """The names, in lower case, of those expressions that are columns."""
    names = set()
    for expression in expressions:
        kind, body = variant(syntax.strip_parentheses(expression))
        if kind == "Identifier":
            names.add(body["value"].lower())
        elif kind == "CompoundIdentifier":
            names.add(body[-1]["value"].lower())
    return names


def _with_sources(names: set[str], renames: Collection[tuple[str, set[str]]]) -> frozenset[str]:
    """``names``, and the columns that were renamed to one of them."""
    found: frozenset[str] = frozenset()
    while names:
        found |= names
        names = {name for alias, sources in renames if alias in found for name in sources} - found
    return found
