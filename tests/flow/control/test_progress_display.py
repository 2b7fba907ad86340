from dataclasses import replace

from laminar.flow.control.progress_display import describe, outcome
from laminar.flow.control.supervisor import Progress

PROGRESS = Progress(
    rows_read=2_000_000,
    rows_written=1_000,
    rows_late=3,
    workers=2,
    restarts=1,
    lag_s=1.25,
    checkpoint=7,
    checkpoint_s=0.04,
    checkpoint_bytes=3 << 20,
    checkpoint_at=0.0,
    epochs=2,
    seconds=4.0,
    pids=(1, 2),
)


def test_the_progress_line_has_all_counters():
    assert describe(PROGRESS) == (
        "4 s  2,000,000 rows read (500,000/s)  1,000 written  3 late  1.2 s behind  "
        "checkpoint 7 (3.0 MiB, 0.04 s)  2 workers  1 replaced"
    )


def test_the_last_line_has_the_final_numbers():
    assert outcome(replace(PROGRESS, restarts=0, rows_late=0)) == (
        "finished: 2,000,000 rows read, 1,000 written, in 4.0 s (500,000 rows/s)"
    )
    assert "including replays after a worker was replaced, in" in outcome(PROGRESS)
    assert "1,000 written, 7 late," in outcome(replace(PROGRESS, rows_late=7))


def test_dead_letters_are_shown():
    assert "  1 dead letter  " in describe(replace(PROGRESS, dead_letters=1))
    assert ", 1,200 dead letters," in outcome(replace(PROGRESS, dead_letters=1200))
