"""Masks secrets in the queries and tracebacks of a report. Pure.

A secret is recognized by its name. ``key`` alone is not such a name, since tables have keys too.
Unlike the results of :mod:`.redaction`, these are never compared, so the rules may change.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final
from urllib.parse import quote, quote_plus, unquote

from laminar.support.redaction import without_secrets

MASK: Final = "***"
NAME_LENGTH_MAX: Final = 64
DISTINCTIVE_LENGTH_MIN: Final = 8
"""A shorter value of a variable is masked only as a whole word."""

_COMMON_VALUE: Final = re.compile(r".{0,3}|\d{4,5}|true|false|none|null|auto", re.IGNORECASE)

# These match a name in snake case.
_SECRET_PART: Final = (
    r"secret|pass_?(word|wd|phrase|code)|pwd|token|credentials?|connection_string"
    r"|authorization|key_id|(api|access|account|storage|private|signing|encryption|license)_?key"
)
_SECRET_END: Final = re.compile(
    rf"({_SECRET_PART}|secret_?key|(db|pg|ssh)pass|(^|_)(pass|pw|auth|cookie|sas)"
    r"|_(pat|dsn|salt|signature|webhook(_url)?))_?\d*$"
)
_KEY: Final = re.compile(r"(^|_)(keys?|pass)\d*(_|$)")
_TABLE_KEY: Final = re.compile(
    r"(partition|sort|primary|foreign|join|group|shuffle|hot)_key|key_col"
)

_NAME: Final = re.compile(
    r"""(?<![\w-]) (?P<name> [\w-]++ )
    (?P<separator> \\?["']? \]? [ \t]*+ (?: :[ ]str[ ]= | => | ==? | :(?!:) ) [ \t]*+
    | ["'],[ ] | [ ]++ )""",
    re.VERBOSE,
)
_QUOTED: Final = re.compile(
    r"""(?: \w++\( )? (?i: [bfru]{0,2} )
    (?: "{3} .{0,4096}? "{3} | '(?>\\.|[^'\\\n]|'')*+' | "(?>\\.|[^"\\\n])*+"
    | (\\?["']) .{0,4096}? \1 )""",
    re.VERBOSE,
)
_UNQUOTED: Final = re.compile(
    r"""(?i: (?:basic|bearer|token) [ ] )? ["']?
    (?> [^\s'",;&)] | [,;&)]++ (?! [\w-]*+= | [\s'"] | $ ) )++""",
    re.VERBOSE,
)
"""Punctuation belongs to a value, unless another setting or a space follows it."""

_COLUMN: Final = re.compile(r"[^\W\d]\w*\.[^\W\d]")
_GENERATED: Final = re.compile(r"""\\?["']?(?=[\w+-]{0,64}\d)[\w+-]{16}""")
_SELF_EVIDENT: Final = re.compile(
    r"""(?i:(?<=Authorization: )(?:SharedKey\w*|ApiKey|Digest|Negotiate|NTLM|AWS) [^\s'"]+)"""
    r"""|(?i:(?<=Cookie: ))(?>[^\s;'"]++; ?)++[^\s'"]*"""
    r"|(?<=Bearer )[\w.~+/=-]{8,}|-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(-----END [A-Z ]*-----|\Z)",
    re.DOTALL,
)
_URI_PASSWORD: Final = re.compile(r"://[^/:@\s]*:([^/\s]+)@")


def secret_values(environment: Mapping[str, str]) -> list[str]:
    """The secrets in variables, also as a program would escape them; longest first."""
    secrets: set[str] = set()
    for name, value in environment.items():
        words = _snake_case(name)
        if (_mentions_secret(words) or _is_key(words)) and name not in ("PWD", "OLDPWD"):
            secrets.add(value.strip())
        secrets.update(map(unquote, _URI_PASSWORD.findall(value)))
    spellings = {
        spelling
        for secret in secrets
        if not _COMMON_VALUE.fullmatch(secret)
        for spelling in _spellings(secret)
    }
    return sorted(spellings, key=lambda spelling: (-len(spelling), spelling))


def for_sharing(text: str, secrets: Iterable[str]) -> str:
    """``text`` without credentials in URIs, values of secret names, and ``secrets``."""
    text = without_secrets(text)
    # All are found first, because masking one could make an overlapping one unrecognizable.
    spans = [*_named_values(text), *(found.span() for found in _SELF_EVIDENT.finditer(text))]
    for secret in secrets:
        pattern = re.escape(secret)
        if len(secret) < DISTINCTIVE_LENGTH_MIN:
            pattern = rf"(?<!\w){pattern}(?!\w)"
        spans += (found.span() for found in re.finditer(pattern, text))
    parts, position = [], 0
    for start, end in sorted(spans):
        if start >= position:
            parts += [text[position:start], MASK]
        position = max(position, end)
    return "".join(parts) + text[position:]


def _named_values(text: str) -> Iterator[tuple[int, int]]:
    position = 0
    while found := _NAME.search(text, position):
        position = found.end()
        words = _snake_case(found["name"])
        if not (_mentions_secret(words) or _is_key(words) or words in ("sig", "signature")):
            continue
        is_quoted = _QUOTED.match(text, position) is not None
        if _is_secret(found, words, is_quoted=is_quoted):
            value = (_QUOTED if is_quoted else _UNQUOTED).match(text, position)
            if value:
                yield value.span()
                # The last word of a value can be the next name, as in "auth: password: x".
                position = max(position, value.end() - NAME_LENGTH_MAX)


def _is_secret(found: re.Match[str], words: str, *, is_quoted: bool) -> bool:
    """Tell a setting from prose or SQL that has the same word."""
    name, separator = found["name"], found["separator"]
    before = found.string[found.start() - 1 : found.start()]
    if "," in separator and not name.startswith("--"):  # a list, but not of a command's arguments
        return False
    if separator == "=" and before in ("?", "&"):  # a parameter of a request
        return True
    if _mentions_secret(words) and (is_quoted or separator == "="):
        return True
    if separator.isspace() and not name.startswith("--"):
        return False
    if before == "." and "=" in separator and _COLUMN.match(found.string, found.end()):
        return False  # a.token = b.token
    if _SECRET_END.search(words):
        return not found.string.startswith("set ", found.end())  # "no credentials: set" is a remedy
    is_variable = name.isupper() and "_" in name
    return is_variable or _GENERATED.match(found.string, found.end()) is not None


def _mentions_secret(words: str) -> bool:
    return bool(re.search(_SECRET_PART, words) or _SECRET_END.search(words))


def _is_key(words: str) -> bool:
    return bool(_KEY.search(words)) and not _TABLE_KEY.search(words)


def _snake_case(name: str) -> str:
    return re.sub(r"(?<=[a-z])(?=[A-Z])|-", "_", name).lower()


def _spellings(secret: str) -> tuple[str, ...]:
    encoded = secret.encode(errors="surrogateescape")
    escaped = repr(secret)[1:-1], json.dumps(secret)[1:-1]
    return secret, *escaped, quote(encoded), quote(encoded, safe=""), quote_plus(encoded)
