"""The design page of SQL lists every reason for which a query restarts."""

from dataclasses import fields
from pathlib import Path

from laminar.io.commit.outputs import STARTS_OVER
from laminar.query.script import Session, TimeFallback

PAGE = Path(__file__).parents[2] / "docs/design/sql.md"
SET_BY_THE_CALLER = {"parameters", "time_zone", "declared_types", "doubts"}


def test_the_design_page_names_each_error_and_each_fallback():
    section = PAGE.read_text().partition("\n## Restarts\n")[2].partition("\n## ")[0]
    reasons = {error.__name__ for error in STARTS_OVER}
    reasons |= {fallback.name for fallback in TimeFallback}
    reasons |= {field.name for field in fields(Session)} - SET_BY_THE_CALLER
    assert {reason for reason in reasons if f"`{reason}`" not in section} == set()
