"""The reports that workers exchange."""

import random

import pytest

from laminar.arrow.unifying import concat
from laminar.flow.runtime.watermarks import Report, decode_reports, encode_reports


@pytest.mark.parametrize("queued", [1, 2, 3, 40])
def test_the_latest_report_applies_when_the_transport_concatenates_several(queued):
    rng = random.Random(queued)

    def report():
        times = (rng.randrange(-(2**63), 2**63) for _ in range(3))
        return Report(*times, *(rng.random() < 0.5 for _ in range(3)))

    sent = [{link: [Report(), report()] for link in "01"} for _ in range(queued)]
    batch = concat([encode_reports(reports, 1) for reports in sent])
    assert decode_reports(batch) == {link: each[1] for link, each in sent[-1].items()}
