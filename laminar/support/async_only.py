"""Explains a plain ``with`` block on an object that needs an event loop."""

from __future__ import annotations

from typing import TYPE_CHECKING, NoReturn


class AsyncOnly:
    """A base class of the async context managers that users enter."""

    __slots__ = ()

    if not TYPE_CHECKING:  # so that type checkers still report this misuse

        def __enter__(self) -> NoReturn:
            raise TypeError(
                f"{type(self).__name__} is asynchronous: enter it with `async with`, or use "
                "laminar.connect(config) in code without an event loop"
            )

        def __exit__(self, *_: object) -> None:
            """Python looks for this method before it calls ``__enter__``."""
