"""Records the public surface of a release, and compares the current code with a record.

``python -m tests.compat.generate COMMIT surface`` writes a record. Each line is one fact, and
after a tab the parameters of a callable or the required arguments of a command.

Objects are inspected at run time, because exports and deprecated aliases load lazily. griffe adds
what only the source shows: instance attributes, and the types that annotations refer to. A name
such as ``laminar:Node.statistics.sender`` continues into the type that a member returns.
"""

import argparse
import dataclasses
import enum
import inspect
import pkgutil
import re
import sys
import typing
import warnings
from functools import cache
from importlib import import_module
from inspect import Parameter
from pathlib import Path

import griffe

import laminar

PACKAGE = Path(laminar.__file__).parent
PUBLIC = re.compile(r"[A-Za-z]\w*|__(a?enter|a?iter|call|len|getitem|contains)__")
INSTANCE_ATTRIBUTE = object()
OPAQUE_RESULTS = {"__aiter__", "capture"}
"""Callers only iterate over what these return, or pass it on."""

ALSO_PUBLIC = {
    "laminar.checkpoint.metadata_log",
    "laminar.cluster.keyring_file",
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
            if issubclass(value, Exception):
                yield from ((f"{path} is {base.__name__}", "") for base in value.__mro__[1:-3])
        elif inspect.isfunction(value):
            yield from _results(path, _definition(value), seen)


def _commands(parser, command):
    required, positions = [], iter(range(1, 100))
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for name, subparser in action.choices.items():
                yield from _commands(subparser, f"{command} {name}")
        elif not isinstance(action, argparse._HelpAction):
            flags = action.option_strings or [f"#{next(positions)}"]
            required += flags[:1] * action.required
            for flag in flags:
                yield f"flag {command} {flag}", " ".join(map(str, action.choices or ()))
    yield f"command {command}", " ".join(required)


def _settings(section, prefix):
    for name, hint in typing.get_type_hints(section).items():
        yield prefix + name, ""
        for nested in filter(dataclasses.is_dataclass, (hint, *typing.get_args(hint))):
            yield from _settings(nested, f"{prefix}{name}.")


class _Anything:
    """Stands in for a node: listing the routes calls no handler."""

    def __getattr__(self, name):
        return self


def _interfaces():
    from laminar.admin.metrics import METRICS
    from laminar.admin.routes import Routes
    from laminar.cli.main import build_parser

    yield from _commands(build_parser(), "laminar")
    yield from _settings(laminar.NodeConfig, "setting ")
    yield from ((f"metric {each.name}", " ".join(each.labels)) for each in METRICS)
    routes = Routes(*(_Anything() for _ in inspect.signature(Routes).parameters))
    yield from ((f"route {each.method} {each.path}", "") for each in routes.table())


def _lookup(path):
    """The object at ``path``. Raises LookupError if there is none."""
    module, _, names = path.partition(":")
    export, *members = names.split(".")
    try:
        value = pkgutil.resolve_name(f"{module}:{export}")
    except (AttributeError, ModuleNotFoundError) as error:
        raise LookupError(path) from error
    owners = [value]
    if members and inspect.isfunction(value):
        owners = _result_types(_definition(value))
    for remaining, name in zip(reversed(range(len(members))), members, strict=True):
        owner = next((it for it in owners if hasattr(it, name) or name in _declared(it)), None)
        if owner is None:
            raise LookupError(path)
        value = getattr(owner, name, INSTANCE_ATTRIBUTE)
        owners = _result_types(_declared(owner).get(name)) if remaining else []
    return value


def signature_breaks(before, now):
    """The ways in which a call that was valid for ``before`` fails or changes its meaning."""
    if before.split()[:1] != now.split()[:1]:
        yield "changed between value, function and coroutine"
        return
    old, new = (text.replace("=", "").split()[1:] for text in (before, now))
    old_order, new_order = (" ".join(names).partition("*")[0].split() for names in (old, new))
    for name in old:
        absorbed = "**kwargs" in new and name not in (*old_order, "*args")
        if name not in (*new, "*") and not absorbed:
            yield f"lacks parameter {name}"
    if new_order[: len(old_order)] != old_order:
        yield "changed its positional order"
    for word in now.split()[1:]:
        if word.isidentifier() and word not in before.split():
            yield f"requires {word}"


def _fact_breaks(fact, before, interfaces):
    if fact.startswith("laminar"):
        path, _, base = fact.partition(" is ")
        value = _lookup(path)
        if not base:
            yield from signature_breaks(before, signature(value))
        elif base not in [each.__name__ for each in value.__mro__]:
            yield "no longer holds"
        return
    old, new = set(before.split()), set(interfaces[fact].split())
    if fact.startswith("command"):
        yield from (f"requires {flag}" for flag in sorted(new - old))
    elif fact.startswith("metric") and old != new:
        yield "changed its labels"
    elif new:  # a flag without choices accepts any value
        yield from (f"rejects {choice}" for choice in sorted(old - new))


def breaks(record):
    """The facts among the lines of ``record`` that no longer hold."""
    found = []
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        interfaces = dict(_interfaces())
        for line in record:
            fact, _, detail = line.partition("\t")
            try:
                found += [f"{fact} {how}" for how in _fact_breaks(fact, detail, interfaces)]
            except LookupError:
                found.append(f"{fact} is missing")
    return found


if __name__ == "__main__":
    facts = dict([*python_api(), *_interfaces()])
    sys.stdout.writelines(f"{fact}\t{facts[fact]}".rstrip() + "\n" for fact in sorted(facts))
