"""The dashboard's page as one file, which loads nothing but its overviews."""

from __future__ import annotations

import hashlib
from base64 import b64encode
from functools import cache
from importlib.resources import files
from typing import Final

import msgspec

from laminar.admin.overview import Overview

_PARTS: Final = {
    "style": ("style.css",),
    "script": ("elements.js", "stages.js", "steps.js", "dashboard.js"),
}


@cache
def live_page() -> tuple[str, str]:
    """The page, and a Content Security Policy that allows only its own script and style."""
    folder = files("laminar.admin") / "static"
    text = (folder / "dashboard.html").read_text("utf-8")
    policy = "default-src 'none'; img-src data:; base-uri 'none'; form-action 'none'"
    for tag, names in _PARTS.items():
        inner = "\n".join((folder / name).read_text("utf-8") for name in names)
        text = text.replace(f"<{tag}></{tag}>", f"<{tag}>{inner}</{tag}>")
        policy += (
            f"; {tag}-src 'sha256-{b64encode(hashlib.sha256(inner.encode()).digest()).decode()}'"
        )
    return text, policy


def saved_page(overview: Overview) -> str:
    """The page with ``overview`` in it."""
    text, policy = live_page()
    data = msgspec.json.encode(overview).decode().replace("<", "\\u003c")  # cannot end its element
    head = (
        f'<meta http-equiv="Content-Security-Policy" content="{policy}">\n'
        f'<script id="overview" type="application/json">{data}</script>\n'
    )
    return text.replace("<title>", f"{head}<title>", 1)
