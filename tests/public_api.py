"""Lists the public Python interface: the exports, their members, and what those return.

Objects are inspected at run time, because exports load lazily. griffe adds what only the source
shows: instance attributes, and the types that annotations refer to. A name such as
``laminar:Node.statistics.sender`` continues into the type that a member returns.
"""

import enum
import inspect
import pkgutil
import re
from functools import cache
from importlib import import_module
from inspect import Parameter
from pathlib import Path

import griffe

import laminar

PACKAGE = Path(laminar.__file__).parent
PUBLIC = re.compile(r"[A-Za-z]\w*|__(a?enter|a?iter|call|len|getitem|contains)__")
OPAQUE_RESULTS = {"__aiter__", "capture"}
"""Callers only iterate over what these return, or pass it on."""

ALSO_PUBLIC = {
    "laminar.checkpoint.metadata_log",
    "laminar.errors",
    "laminar.flow.kafka",
    "laminar.security.keyring_file",
}


@cache
def _parsed(module):
    path = Path(import_module(module).__file__)
    return griffe.visit(module, path, path.read_text(encoding="utf-8"))


def _in_laminar(value):
    return str(getattr(value, "__module__", "")).startswith("laminar.")


def _definition(value):
    return _parsed(value.__module__).members.get(value.__name__)


def _declared(cls):
    """The members that the source of ``cls`` and its bases declares."""
    definitions = [_definition(base) for base in reversed(cls.__mro__) if _in_laminar(base)]
    return {name: member for each in definitions if each for name, member in each.members.items()}


def _result_types(declaration):
    """Laminar's classes in the annotation of an attribute or of a function's result."""
    annotation = getattr(declaration, "annotation", None)
    parts = annotation.iterate(flat=True) if isinstance(annotation, griffe.Expr) else ()
    paths = [part.canonical_path for part in parts if isinstance(part, griffe.ExprName)]
    values = [pkgutil.resolve_name(path) for path in paths if path.startswith("laminar.")]
    return [value for value in values if inspect.isclass(value) and _in_laminar(value)]


def signature(value):
    """Like ``async a b= * c=``, where ``=`` marks a default; empty for a plain value."""
    constructed = inspect.isclass(value) and not issubclass(value, enum.Enum)
    if not (constructed or inspect.isfunction(value) or inspect.ismethod(value)):
        return ""
    try:
        parameters = inspect.signature(value).parameters.values()
    except ValueError:  # the constructor is a built-in one, such as that of Exception
        return "def *args"
    words = ["async" if inspect.iscoroutinefunction(value) else "def"]
    for each in parameters:
        if each.kind is Parameter.KEYWORD_ONLY and not {"*", "*args"} & {*words}:
            words.append("*")
        variadic = {Parameter.VAR_POSITIONAL: "*args", Parameter.VAR_KEYWORD: "**kwargs"}
        if each.name != "self":
            words.append(
                variadic.get(each.kind, each.name + "=" * (each.default is not each.empty))
            )
    return " ".join(words)


def _public_modules():
    """The modules that the documentation names, and all of ``laminar.testing``."""
    root = PACKAGE.parent
    pages = [root / "README.md", *root.glob("docs/**/*.md"), *root.glob("examples/*.py")]
    text = "".join(page.read_text(encoding="utf-8") for page in pages)
    named = {*re.findall(r"\blaminar(?:\.[a-z_]+)*", text), *ALSO_PUBLIC}
    named |= {name.rpartition(".")[0] for name in named}
    for path in sorted(PACKAGE.rglob("*.py")):
        name = ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__")
        if name in named or name.startswith("laminar.testing."):
            yield import_module(name)


def _exports(module):
    members = _parsed(module.__name__).members
    defined = [name for name, it in members.items() if not (it.is_alias or it.is_attribute)]
    return filter(PUBLIC.fullmatch, getattr(module, "__all__", defined))


def _members(path, cls, seen, *, returned=False):
    for name, declaration in _declared(cls).items():
        if PUBLIC.fullmatch(name):
            yield f"{path}.{name}", signature(getattr(cls, name, None))
            if returned or declaration.is_function or "property" in declaration.labels:
                yield from _results(f"{path}.{name}", declaration, seen)


def _results(path, declaration, seen):
    for cls in _result_types(declaration):
        if cls not in seen and declaration.name not in OPAQUE_RESULTS:
            seen.add(cls)
            yield from _members(path, cls, seen, returned=True)


def python_api():
    exports = {
        f"{module.__name__}:{name}": getattr(module, name)
        for module in _public_modules()
        for name in sorted(_exports(module))
    }
    yield from ((f"{module.__name__}:", "") for module in _public_modules())
    seen = set(filter(inspect.isclass, exports.values()))
    for path, value in exports.items():
        yield path, signature(value)
        if inspect.isclass(value):
            yield from _members(path, value, seen)
        elif inspect.isfunction(value):
            yield from _results(path, _definition(value), seen)
