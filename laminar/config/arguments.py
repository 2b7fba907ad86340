"""Checks the arguments of public functions against their annotations, before the call.

The check concerns only the kind of a value: text, a number, a function, a collection or an
instance. Ranges and choices are checked where the value is used. A few values are converted:

- A size may be text such as ``"2GiB"``.
- One text, where a list is expected, is its only item.
- None stands for a default that is false or empty.
- A NumPy scalar becomes Python's own, and as needed 1 becomes True, ``1e5`` a whole number, and
  a path text.
"""

from __future__ import annotations

import inspect
import os
import sys
from collections.abc import Callable, Iterable, Mapping
from dataclasses import is_dataclass
from functools import cache, wraps
from inspect import Parameter
from operator import is_
from pathlib import PurePath
from types import NoneType, SimpleNamespace, UnionType
from typing import Any, Final, Literal, TypeVar, Union, get_args, get_origin, get_type_hints

from laminar.config.sizes import is_size, parse_size
from laminar.errors import ArgumentError
from laminar.support.libraries import library_of
from laminar.support.numpy_scalars import python_value
from laminar.support.redaction import redacted_repr

F = TypeVar("F", bound=Callable[..., Any])

_CONTAINERS: Final = frozenset({dict, list, tuple, set})
_ACCEPTED_MAX: Final = 64

_KIND_NAMES: Final[dict[object, str]] = {
    bool: "True or False",
    int: "a whole number",
    float: "a number",
    str: "text",
    bytes: "bytes",
    os.PathLike: "a path",
    Callable: "a function",
    Mapping: "a mapping",
    Iterable: "a list",
}


def checks_arguments(**remedies: str) -> Callable[[F], F]:
    """Return a decorator for a public function, or for a class whose constructor is public.

    The function then raises :class:`~laminar.errors.ArgumentError` for an unknown keyword or a
    value of the wrong kind. ``remedies`` has advice for some keywords, which ends their errors.
    The ``repr`` of a dataclass loses the credentials of its URIs.
    """

    def decorate(function: Any) -> Any:
        if isinstance(function, type):
            function.__init__ = decorate(function.__init__)  # type: ignore[misc]
            return redacted_repr(function) if is_dataclass(function) else function

        accepted: set[object] = set()
        """The types of calls that needed no change. A check costs as much as a small read."""

        @wraps(function)
        def call(*args: Any, **kwargs: Any) -> Any:
            values = (*args, *kwargs.values())
            items = [frozenset(map(type, value)) for value in values if type(value) in _CONTAINERS]
            types = (*kwargs, *map(type, values), *items)
            if types in accepted:
                return function(*args, **kwargs)
            positional, keywords = _checked_call(function, args, kwargs, remedies)
            is_flat = dict not in types and all(each.isdisjoint(_CONTAINERS) for each in items)
            is_unchanged = all(map(is_, values, (*positional, *keywords.values())))
            is_flat = is_flat and not any(hasattr(value, "ndim") for value in values)
            if is_flat and is_unchanged and len(accepted) < _ACCEPTED_MAX:
                accepted.add(types)
            return function(*positional, **keywords)

        @wraps(function)
        async def call_async(*args: Any, **kwargs: Any) -> Any:
            return await call(*args, **kwargs)

        return call_async if inspect.iscoroutinefunction(function) else call

    return decorate


def declare_keywords(function: Any, groups: Iterable[type], defaults: Mapping[str, object]) -> None:
    """Replace ``**options`` in the signature of ``function`` by the keys of some ``TypedDict``."""
    signature = inspect.signature(function)
    *own, _ = signature.parameters.values()
    hints = {name: hint for group in groups for name, hint in group.__annotations__.items()}
    options = [
        Parameter(name, Parameter.KEYWORD_ONLY, default=defaults.get(name), annotation=hint)
        for name, hint in hints.items()
        if name not in signature.parameters
    ]
    function.__signature__ = signature.replace(parameters=[*own, *options])


def suggestion(name: str, known_names: Iterable[str]) -> str:
    """The end of an error about an unknown ``name``; empty if no known name is similar."""
    from difflib import get_close_matches

    similar = get_close_matches(name, list(known_names), n=1)
    return f"; did you mean {similar[0]!r}?" if similar else ""


def _checked_call(
    function: Callable[..., Any],
    args: tuple[object, ...],
    kwargs: Mapping[str, object],
    remedies: Mapping[str, str],
) -> tuple[list[object], dict[str, object]]:
    parameters = _parameters(function)

    def checked(name: str, value: object) -> object:
        remedy = f": {remedies[name]}" if name in remedies else ""
        if name not in parameters:
            caller = function.__qualname__.removesuffix(".__init__").rpartition(".")[2]
            advice = remedy or suggestion(name, parameters)
            raise ArgumentError(f"{caller}() got an unexpected keyword argument {name!r}{advice}")
        default = parameters[name].default
        if value is default or (value is None and not default):
            return default
        value = python_value(value)
        if isinstance(value, str | float) and is_size(name):
            return parse_size(value, name)
        if _fits(value, hint := _hint(function, name)):
            return value
        if _fits(converted := _converted(value), hint):
            return converted
        if isinstance(converted, str) and _fits((converted,), hint):
            return (converted,)
        raise ArgumentError(f"{name} must be {_describe(hint)}, got {_kind_of(value)}{remedy}")

    positional = list(args)  # Python itself refuses surplus ones
    for position, parameter in zip(range(len(args)), parameters.values(), strict=False):
        if parameter.kind is Parameter.POSITIONAL_OR_KEYWORD:
            positional[position] = checked(parameter.name, args[position])
        elif parameter.kind is Parameter.VAR_POSITIONAL:
            positional[position:] = (checked(parameter.name, item) for item in args[position:])
    return positional, {name: checked(name, value) for name, value in kwargs.items()}


def _converted(value: object) -> object:
    if isinstance(value, int) and value in (0, 1):
        return bool(value)
    if isinstance(value, float) and value.is_integer():
        return int(value)
    return os.fspath(value) if isinstance(value, os.PathLike) else value


@cache
def _parameters(function: Callable[..., Any]) -> Mapping[str, Parameter]:
    return inspect.signature(function).parameters


@cache
def _hint(function: Callable[..., Any], name: str) -> Any:
    """Resolve one annotation at its first use: others may name what only a type checker imports."""
    annotation = _parameters(function)[name].annotation
    if annotation is Parameter.empty:
        return object
    holder: Any = SimpleNamespace(__annotations__={name: annotation})
    return get_type_hints(holder, inspect.unwrap(function).__globals__)[name]


@cache
def _alternatives(hint: Any) -> list[tuple[Any, Any]]:
    """For each alternative of a union: its kind, and the hint for its items or values."""
    origin, arguments = get_origin(hint) or hint, get_args(hint)
    if origin in (Union, UnionType):
        return [alternative for member in arguments for alternative in _alternatives(member)]
    if hasattr(origin, "__supertype__"):  # a NewType
        return _alternatives(origin.__supertype__)
    if hasattr(origin, "__value__"):  # made by a `type` statement, as NumPy's NDArray is
        return _alternatives(origin.__value__[arguments] if arguments else origin.__value__)
    if origin is Literal:
        return [(type(arguments[0]), object)]
    if origin is Any:
        return [(object, object)]
    if issubclass(origin, PurePath):
        return [(os.PathLike, object)]
    if origin is Mapping:
        return [(Mapping, arguments[1])]
    if arguments and issubclass(origin, Iterable) and library_of(origin) != "numpy":
        return [(Iterable, arguments[0])]
    return [(origin, object)]


def _fits(value: Any, hint: Any) -> bool:
    for kind, item_hint in _alternatives(hint):
        if not _is_of_kind(value, kind):
            continue
        # Other iterables may be consumed by a look at their items.
        if item_hint is object or type(value) not in _CONTAINERS:
            return True
        # One item of each type is enough, and a list may have a number for each row.
        items: Any = value if kind is Mapping else {type(item): item for item in value}
        if all(_fits(item, item_hint) for item in items.values()):
            return True
    return False


def _is_of_kind(value: object, kind: Any) -> bool:
    if kind is bool:  # not text, because "false" is true
        return isinstance(python_value(value), bool)
    if kind in (int, float) and isinstance(value, bool):
        return False
    if kind is int:
        return hasattr(value, "__index__")
    if kind is float:
        return hasattr(value, "__float__") and not isinstance(value, str)  # NumPy's text has it
    if kind is Iterable:  # not text, whose items would be its letters
        return isinstance(value, Iterable) and not isinstance(value, str | bytes)
    if getattr(kind, "_is_protocol", False):  # an object may lack the methods that go unused
        members = [name for name in vars(kind) if name[0] != "_" or name.startswith("__arrow")]
        is_builtin = library_of(type(value)) == "builtins"  # such as text, which has `split`
        owners = type(value), value  # the class first, because a property of the value may raise
        return not is_builtin and any(hasattr(owner, name) for owner in owners for name in members)
    return isinstance(value, kind)


def _describe(hint: Any) -> str:
    names = []
    for kind, item_hint in _alternatives(hint):
        if kind is not NoneType:
            each = "" if item_hint is object else f" (each {_describe(item_hint)})"
            is_arrow = kind.__name__.startswith(("Arrow", "SupportsArrow"))
            name = "Arrow data" if is_arrow else _KIND_NAMES.get(kind, f"a {_name_of(kind)}")
            names.append(name + each)
    return " or ".join(dict.fromkeys(names))


def _kind_of(value: object) -> str:
    """The value itself is not shown, because it may be a password."""
    if isinstance(value, str):
        return "text"
    items = value.values() if isinstance(value, dict) else value
    if type(value) in (dict, list, tuple, set) and value:
        kinds = sorted({type(item).__name__ for item in items})  # type: ignore[attr-defined]
        return f"{type(value).__name__} of {' and '.join(kinds)}"
    return _name_of(type(value))


def _name_of(kind: type) -> str:
    """With its library, because polars and pyarrow both have a ``Schema``."""
    library = library_of(kind)
    is_plain = library == "laminar" or library in sys.stdlib_module_names
    return kind.__name__ if is_plain else f"{library}.{kind.__name__}"
