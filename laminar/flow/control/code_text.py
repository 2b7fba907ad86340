"""The code of a function as text, without comments, docstrings and line numbers."""

from __future__ import annotations

import ast
import dis
import linecache
from collections.abc import Iterator
from functools import lru_cache
from importlib.machinery import PathFinder
from types import CodeType, FunctionType
from typing import Final, NamedTuple

from laminar.hosting.user_modules import is_users_file

PARSED_FILES_MAX: Final = 16


class CodeText(NamedTuple):
    """A function, including those that are nested in it."""

    instructions: str
    source: str
    """The same in all versions of Python; empty if the source is not available."""
    globals: set[str]
    names: set[str]
    """Of variables and attributes, and the string constants, which may name them too."""
    imports: set[str]


def text_of(function: FunctionType) -> CodeText:
    """Read the function's bytecode, and its source file."""
    codes, lines = [function.__code__], []
    used: dict[str, set[str]] = {"globals": set(), "names": set(), "imports": set()}
    for code in codes:  # grows
        lines.append(f"{code.co_argcount} {code.co_kwonlyargcount} {code.co_varnames}")
        used["names"].update(code.co_names)
        for instruction in dis.get_instructions(code):
            operation, operand = instruction.opname, instruction.argval
            if operation == "KW_NAMES":  # Python 3.11 does not look it up
                operand = code.co_consts[instruction.arg or 0]
            if isinstance(operand, CodeType):
                codes.append(operand)
                operand = None
            elif isinstance(operand, frozenset):
                operand = sorted(map(ascii, operand))
            elif operation in ("LOAD_GLOBAL", "LOAD_NAME"):
                used["globals"].add(operand)
            elif operation == "IMPORT_NAME":
                used["imports"].add(operand)
            elif operation == "LOAD_CONST" and isinstance(operand, str):
                used["names"].add(operand)
            lines.append(f"{operation} {operand!a}")
    return CodeText("\n".join(lines), _source_of(function), **used)


def imported_sources(code: CodeText) -> Iterator[str]:
    """The user's modules that ``code`` imports when it runs, found without importing them."""
    for name in sorted(code.imports):
        folders = None
        for part in name.split("."):
            if (spec := PathFinder.find_spec(part, folders)) is None:
                break
            path = spec.origin or ""
            if is_users_file(path) and part != "laminar":
                yield _dump(_parsed(_read(path)))
            if part == "laminar" or not spec.submodule_search_locations:
                break
            folders = list(spec.submodule_search_locations)


def _source_of(function: FunctionType) -> str:
    """A line may have several lambdas, which then all count."""
    code, found = function.__code__, []
    for node in ast.walk(_parsed(_read(code.co_filename))):
        if isinstance(node, ast.Lambda):
            name, line = "<lambda>", node.lineno
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            name, line = node.name, min(part.lineno for part in (node, *node.decorator_list))
        else:
            continue
        if (name, line) == (code.co_name, code.co_firstlineno):
            found.append(_dump(node))
    return "\n".join(found)


def _read(path: str) -> str:
    linecache.checkcache(path)
    return "".join(linecache.getlines(path))


@lru_cache(PARSED_FILES_MAX)
def _parsed(text: str) -> ast.AST:
    try:
        return ast.parse(text)
    except (SyntaxError, ValueError):  # such as a notebook's cell with a shell command
        return ast.parse("")


def _dump(root: ast.AST) -> str:
    """Unlike ``ast.dump``, it omits empty fields, of which each version of Python has others."""
    nodes, words = [root], []
    for node in nodes:  # grows
        words.append(type(node).__name__)
        for name, value in ast.iter_fields(node):
            if isinstance(value, list):
                items = [item for item in value if not _is_filler(item, node)]
            else:
                items = [] if value is None else [value]
            for item in items:
                if isinstance(item, ast.AST):
                    nodes.append(item)
                    words.append(name)
                else:
                    words.append(f"{name}={item!a}")
    return " ".join(words)


def _is_filler(item: object, parent: ast.AST) -> bool:
    """A docstring, or the empty text that some versions of Python add to an f-string."""
    if isinstance(parent, ast.JoinedStr):
        return isinstance(item, ast.Constant) and item.value == ""
    return isinstance(item, ast.Expr) and isinstance(item.value, ast.Constant)
