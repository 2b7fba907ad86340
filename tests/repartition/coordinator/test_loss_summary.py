from laminar.batch.summary import WorkerProgress
from laminar.errors import NAMED_MAX
from laminar.io.read.plan import Split
from laminar.repartition.coordinator.loss_summary import Losses

SPLIT = Split("in.parquet", "parquet", (3, 4), 100, 5_000, "")


def test_the_summary_reports_losses_and_reread_splits():
    losses = Losses()
    losses.reads(0, [SPLIT])
    assert losses.notes() == ()
    last = WorkerProgress("reading", 1, 2, 3, 4, 5, 6, 7)
    losses.add("worker 1 (pid 7) was killed by SIGKILL", last)
    losses.replaced(again=1)
    assert losses.notes() == ("a worker was lost and replaced; nothing was read again",)
    losses.reads(0, [SPLIT])
    (message,) = losses.messages
    assert message.endswith("SIGKILL; starting a replacement, 1 split is read again")
    assert losses.notes() == ("a worker was lost and replaced; recovery reread 1 split (100 rows)",)
    assert (losses.progress, losses.rows_again, losses.bytes_again) == ([last], 100, 5_000)


def test_a_file_that_crashes_its_readers_is_named():
    losses = Losses()
    losses.add("worker 1 (pid 7) was killed by SIGSEGV", None)
    assert str(losses.too_many_losses([SPLIT])) == (
        "worker 1 (pid 7) was killed by SIGSEGV; every worker fails while reading in.parquet "
        "(pieces 3 to 4): exclude it, or add memory"
    )
    assert "reading one of 2 files, in.parquet to in.parquet: " in str(
        losses.too_many_losses([SPLIT] * 2)
    )


def test_the_summary_repeats_the_first_distinct_link_warnings():
    losses = Losses()
    for number in (0, *range(2 * NAMED_MAX)):
        losses.warn(f"link {number}")
    assert losses.warnings == [f"link {number}" for number in range(NAMED_MAX)]
    assert len(losses.messages) == 1 + 2 * NAMED_MAX
