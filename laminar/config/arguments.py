"""Checks the arguments of public functions against their annotations.

The check concerns only the kind of a value: text, a number, a function, a collection or an
instance. Ranges and choices are checked where the value is used.

Many values work although the annotation omits them, such as ``None`` for a flag or a type's name in
place of the type. A call is therefore checked at two levels. Before the call, a *lenient* check
refuses only values that cannot work. If the call then fails with one of Python's own errors, a
*strict* check finds the argument that caused it.
"""

from __future__ import annotations

import inspect
import os
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import cache, wraps
from pathlib import PurePath
from traceback import walk_tb
from types import NoneType, UnionType
from typing import Any, Final, ForwardRef, Literal, TypeVar, Union, get_args, get_origin

from laminar.config.flag_names import reword_for_python
from laminar.errors import ArgumentError, LaminarError
from laminar.support.deprecation import deprecated

F = TypeVar("F", bound=Callable[..., Any])

_FALSE_TEXTS: Final = ("false", "no", "off", "0")
"""As a flag, such text counts as true."""

_KIND_NAMES: Final[dict[object, str]] = {
    NoneType: "None",
    bool: "True or False",
    int: "a whole number",
    float: "a number",
    str: "text",
    os.PathLike: "a path",
    Callable: "a function",
    Mapping: "a mapping",
    Iterable: "a list",
}


def checks_arguments(**remedies: str) -> Callable[[F], F]:
    """Return a decorator for a public function, or for a class whose constructor is public.

    The function then raises :class:`~laminar.errors.ArgumentError` for an unknown keyword or a
    value of the wrong kind, and its errors name arguments instead of flags. ``remedies`` has advice
    for some keywords, which ends their errors.
    """

    def decorate(function: Any) -> Any:
        if isinstance(function, type):
            function.__init__ = decorate(function.__init__)  # type: ignore[misc]
            return function

        @wraps(function)
        def call(*args: Any, **kwargs: Any) -> Any:
            _check_call(function, args, kwargs, remedies, is_strict=False)
            try:
                return function(*args, **kwargs)
            except LaminarError as error:
                *_, (origin, _) = walk_tb(error.__traceback__)
                if origin.f_code is _check_call.__code__:  # it names an argument of an inner call
                    _check_call(function, args, kwargs, remedies, is_strict=True)
                reword_for_python(error, function.__module__)
                raise
            except (TypeError, AttributeError, ValueError) as error:
                if not _passed_user_code(error):
                    _check_call(function, args, kwargs, remedies, is_strict=True)
                raise

        return call

    return decorate


def suggestion(name: str, known_names: Iterable[str]) -> str:
    """The end of an error about an unknown ``name``; empty if no known name is similar."""
    from difflib import get_close_matches

    similar = get_close_matches(name, list(known_names), n=1)
    return f"; did you mean {similar[0]!r}?" if similar else ""


def _check_call(
    function: Callable[..., Any],
    args: tuple[object, ...],
    kwargs: Mapping[str, object],
    remedies: Mapping[str, str],
    *,
    is_strict: bool,
) -> None:
    parameters = _parameters(function)
    for name, value in (*_named(args, parameters.values()), *kwargs.items()):
        remedy = f": {remedies[name]}" if name in remedies else ""
        parameter = parameters.get(name)
        if parameter is None:
            caller = function.__qualname__.removesuffix(".__init__")
            advice = remedy or suggestion(name, parameters)
            raise ArgumentError(f"{caller}() got an unexpected keyword argument {name!r}{advice}")
        if value is parameter.default or parameter.annotation is parameter.empty:
            continue
        hint = _resolved(parameter.annotation, function.__module__)
        if hint is bool and isinstance(value, str) and value.lower() in _FALSE_TEXTS:
            deprecated(f"{name}={value!r}", "text counts as true, so pass True or False")
        is_omitted = parameter.default is not parameter.empty and _is_empty(value)
        if (is_omitted and not is_strict) or _fits(value, hint, is_strict):
            continue
        # The value itself is not shown, because it may be a password.
        found = "text" if isinstance(value, str) else type(value).__name__
        expected = _describe(hint, with_items=is_strict)
        raise ArgumentError(f"{name} must be {expected}, got {found}{remedy}")


def _passed_user_code(error: Exception) -> bool:
    """Whether ``error`` may come from a callback, whose errors reach the caller unchanged."""
    modules = (frame.f_globals.get("__name__", "") for frame, _ in walk_tb(error.__traceback__))
    packages = {module.partition(".")[0] for module in modules}
    return not packages <= {"laminar", "pyarrow", *sys.stdlib_module_names}


@cache
def _parameters(function: Callable[..., Any]) -> Mapping[str, inspect.Parameter]:
    return inspect.signature(function).parameters


def _named(
    args: tuple[object, ...], parameters: Collection[inspect.Parameter]
) -> Iterator[tuple[str, object]]:
    """Pair positional arguments with their names. Python itself refuses surplus ones."""
    for position, (parameter, value) in enumerate(zip(parameters, args, strict=False)):
        if parameter.kind is parameter.POSITIONAL_OR_KEYWORD:
            yield parameter.name, value
        elif parameter.kind is parameter.VAR_POSITIONAL:
            yield from ((parameter.name, item) for item in args[position:])


@cache
def _resolved(annotation: str | ForwardRef, module: str) -> Any:
    """Evaluate an annotation at its first use, so that an import does not pay for it."""
    if isinstance(annotation, ForwardRef):  # a key of a TypedDict
        return _resolved(annotation.__forward_arg__, annotation.__forward_module__)
    try:
        return eval(annotation, vars(sys.modules[module]))
    except TypeError:  # a union with a quoted alias, which only a type checker can evaluate
        return object


def _is_empty(value: object) -> bool:
    return isinstance(value, int | str | tuple | list | dict | None) and not value


def _alternatives(hint: Any) -> Iterator[tuple[Any, Any]]:
    """For each alternative of a union: its kind, and the hint for its items or values."""
    origin, arguments = get_origin(hint) or hint, get_args(hint)
    if origin in (Union, UnionType):
        for member in arguments:
            yield from _alternatives(member)
    elif origin is Literal:
        yield type(arguments[0]), object
    elif origin is Any:
        yield object, object
    elif issubclass(origin, PurePath):
        yield os.PathLike, object
    elif origin is Mapping:
        yield Mapping, arguments[1]
    elif origin is tuple or (arguments and issubclass(origin, Iterable)):
        yield Iterable, arguments[0]
    else:
        yield origin, object


def _fits(value: object, hint: Any, is_strict: bool) -> bool:
    for kind, item_hint in _alternatives(hint):
        if not _is_of_kind(value, kind):
            if not is_strict and _may_work_as(value, kind):
                return True
            continue
        items = value.values() if isinstance(value, Mapping) else value
        # Other iterables may be consumed by a look at their items.
        has_items = is_strict and isinstance(value, Mapping | list | tuple | set)
        if not has_items or all(_fits(item, item_hint, is_strict) for item in items):  # type: ignore[attr-defined]
            return True
    return False


def _is_of_kind(value: object, kind: Any) -> bool:
    if kind is bool:  # every value has a truth value
        return True
    if kind is int:
        return hasattr(value, "__index__")
    if kind is float:
        return hasattr(value, "__float__") and not isinstance(value, str)  # NumPy's text has it
    if getattr(kind, "_is_protocol", False):  # an object may lack the methods that go unused
        members = [name for name in vars(kind) if name[0] != "_" or name.startswith("__arrow")]
        return any(hasattr(value, name) for name in members)
    return isinstance(value, kind)


def _may_work_as(value: object, kind: Any) -> bool:
    """Whether Python or Arrow accepts ``value`` in some places where it expects that ``kind``."""
    if kind is str:  # a column may be given by its position
        is_like_text = isinstance(value, bytes | bytearray | os.PathLike)
        return is_like_text or _is_of_kind(value, int)
    if kind is int:
        return _is_of_kind(value, float)
    if kind is Mapping:  # what dict() takes
        return isinstance(value, Iterable) and not isinstance(value, str)
    if kind is Iterable:  # iter() also takes a sequence without __iter__
        return hasattr(value, "__getitem__")
    is_arrow = kind.__module__ == "pyarrow.lib"
    return is_arrow and any(name.startswith("__arrow_c_") for name in dir(value))


def _describe(hint: Any, *, with_items: bool) -> str:
    names = []
    for kind, item_hint in _alternatives(hint):
        name = _KIND_NAMES.get(kind, f"a {kind.__name__}")
        if with_items and item_hint is not object:
            name += f" (each {_describe(item_hint, with_items=False)})"
        names.append(name)
    return " or ".join(dict.fromkeys(name for name in names if name != "None"))
