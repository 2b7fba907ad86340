"""The wording of link failures."""

import errno

import pytest

from laminar.errors import StreamBrokenError
from laminar.net.link_failure import LinkEnds, NameLookupError, Symptom, symptom_of

ENDS = LinkEnds("a", "b", "[fd77::2]:7946", "UDP", "fd77::1")


@pytest.mark.parametrize("symptom", Symptom)
def test_a_description_is_one_line_with_both_ends_and_a_remedy(symptom):
    text = ENDS.describe(symptom)
    assert text.startswith(f"UDP from a (fd77::1) to b at [fd77::2]:7946: {symptom.value[0]}; ")
    assert not set(text) & set("\n{}")


@pytest.mark.parametrize(
    ("cause", "symptom"),
    [
        (OSError(errno.ECONNREFUSED, ""), Symptom.REFUSED),
        (OSError(errno.EHOSTUNREACH, ""), Symptom.NO_ROUTE),
        (OSError(errno.ECONNRESET, ""), Symptom.RESET),
        (TimeoutError(), Symptom.NO_ANSWER),
        (NameLookupError(), Symptom.UNRESOLVED),
        (OSError(errno.EMFILE, ""), None),
    ],
)
def test_the_symptom_follows_the_cause(cause, symptom):
    error = StreamBrokenError("its own text")
    error.__cause__ = cause
    assert symptom_of(error) is symptom
    assert ENDS.explain(error).endswith("its own text") is (symptom is None)
