"""Nexmark queries 0 to 22, written with the public API of :mod:`laminar.flow`.

Each takes ``read(table, *columns)`` and returns a stream; ``nexmark_answers.py`` has the SQL for
its result. Laminar has no retractions, so queries 4 and 6 pick winning bids when the input ends.
"""

from __future__ import annotations

from collections.abc import Callable

import polars as pl
import pyarrow as pa
import pyarrow.compute as pc

from laminar import flow

Read = Callable[..., flow.Stream]

BID = ("auction", "bidder", "price", "date_time")
PRICE, TIME = pl.col("price"), pl.col("date_time")
DAY, MINUTE = TIME.dt.strftime("%Y-%m-%d"), TIME.dt.strftime("%H:%M")
PRICE_BANDS = {
    "low": PRICE.lt(10_000),
    "middle": PRICE.is_between(10_000, 1_000_000, closed="left"),
    "high": PRICE.ge(1_000_000),
}


def select(*columns: str, **computed: pl.Expr) -> Callable[[pa.RecordBatch], pl.DataFrame]:
    return lambda batch: pl.DataFrame(batch).select(*columns, **computed)


def rename(**names: str) -> Callable[[pa.RecordBatch], pa.RecordBatch]:
    return lambda batch: batch.rename_columns(names)


def running_sum(read: Read) -> flow.Stream:
    """The total of each auction's bids so far; not part of Nexmark."""
    return read("bid", "auction", "price").key_by("auction").aggregate(total=("price", "sum"))


def q0(read: Read) -> flow.Stream:
    """Pass through."""
    return read("bid", *BID, "extra")


def q1(read: Read) -> flow.Stream:
    """Currency conversion."""

    def convert(batch: pa.RecordBatch) -> pa.RecordBatch:
        index = batch.schema.get_field_index("price")
        return batch.set_column(index, "price", pc.multiply(batch["price"], 0.908))

    return read("bid", *BID).map(convert)


def q2(read: Read) -> flow.Stream:
    """The bids for some auctions."""
    auction = pc.field("auction")
    return read("bid", "auction", "price").filter(auction / 123 * 123 == auction)


def q3(read: Read) -> flow.Stream:
    """The sellers in one category, in three states."""
    people = read("person", "id", "name", "city", "state")
    sellers = people.filter(pc.field("state").isin(["or", "id", "ca"])).map(rename(id="seller"))
    auctions = read("auction", "id", "seller", "category").filter(pc.field("category") == 10)
    pairs = sellers.key_by("seller").join(auctions.key_by("seller"))
    return pairs.map(lambda batch: batch.select(["name", "city", "state", "id"]))


def _with_auction(read: Read, condition: pc.Expression | None = None) -> flow.Stream:
    auctions = read("auction", "id", "item_name", "date_time", "expires", "seller", "category")
    if condition is not None:
        auctions = auctions.filter(condition)
    auctions = auctions.map(rename(id="auction", date_time="opened"))
    return read("bid", *BID).key_by("auction").join(auctions.key_by("auction"))


def _winners(read: Read, *, final: bool) -> flow.Stream:
    time = pc.field("date_time")
    bids = _with_auction(read).filter((time >= pc.field("opened")) & (time <= pc.field("expires")))
    keyed = bids.key_by("auction").at_end() if final else bids.key_by("auction")
    return keyed.top(1, ["price", "date_time"], descending=[True, False])


def q4(read: Read) -> flow.Stream:
    """The mean winning price of each category."""
    return _winners(read, final=True).key_by("category").aggregate(mean=("price", "mean"))


def q5(read: Read) -> flow.Stream:
    """The auctions with the most bids in ten seconds, every two."""
    bids = read("bid", "auction", "date_time").event_time("date_time")
    counts = bids.key_by("auction").window(10, every=2).aggregate(bids="count")
    return counts.key_by("window").window().top(1, "bids", ties=True)


def q6(read: Read) -> flow.Stream:
    """The mean winning price of each seller's last ten auctions."""
    last = _winners(read, final=True).key_by("seller").at_end().top(10, ["expires", "auction"])
    return last.key_by("seller").aggregate(mean=("price", "mean"))


def q7(read: Read) -> flow.Stream:
    """The highest bids of each ten seconds."""
    bids = read("bid", *BID).event_time("date_time")
    highest = bids.key_by("auction").window(10).top(1, "price", ties=True)
    return highest.key_by("window").window().top(1, "price", ties=True)


def q8(read: Read) -> flow.Stream:
    """The people who registered and opened an auction within the same ten seconds."""
    people = read("person", "id", "name", "date_time").event_time("date_time")
    auctions = read("auction", "seller", "date_time").event_time("date_time")
    new = people.key_by("id", "name").window(10).aggregate(people="count")
    selling = auctions.map(rename(seller="id")).key_by("id").window(10).aggregate(auctions="count")
    pairs = new.key_by("id", "window").join(selling.key_by("id", "window"), within=0)
    return pairs.map(lambda batch: batch.select(["id", "name", "window"]))


def q9(read: Read) -> flow.Stream:
    """The winning bid of each auction so far."""
    return _winners(read, final=False)


def q10(read: Read) -> flow.Stream:
    """All bids, for a file sink that is partitioned by day and minute."""
    return q0(read).map(select(*BID, "extra", day=DAY, minute=MINUTE))


def q11(read: Read) -> flow.Stream:
    """The number of bids in each session of a bidder."""
    bids = read("bid", "bidder", "date_time").event_time("date_time")
    return bids.key_by("bidder").session(10).aggregate(bids="count")


def q12(read: Read) -> flow.Stream:
    """The number of bids of a bidder in each ten seconds of processing time."""
    bids = read("bid", "bidder").processing_time()
    return bids.key_by("bidder").window(10).aggregate(bids="count")


def q13(read: Read) -> flow.Stream:
    """Bids enriched from a bounded side input."""
    side = pl.select(key=pl.int_range(10_000)).with_columns(value=pl.col("key").cast(pl.String))
    bids = read("bid", *BID).map(select(*BID, key=pl.col("auction") % 10_000))
    return bids.map(lambda batch: pl.DataFrame(batch).join(side, on="key").drop("key"))


def q14(read: Read) -> flow.Stream:
    """Computed columns and a filter."""
    hour = TIME.dt.hour()
    period = (
        pl.when(hour.is_between(8, 18))
        .then(pl.lit("dayTime"))
        .when(hour.is_in([7, 19]))
        .then(pl.lit("otherTime"))
        .otherwise(pl.lit("nightTime"))
    )
    euros = pc.field("price") * 0.908
    bids = q0(read).filter((euros > 1_000_000) & (euros < 50_000_000))
    letters = pl.col("extra").str.count_matches("c")
    kept = ("auction", "bidder", "date_time", "extra")
    return bids.map(select(*kept, euros=PRICE * 0.908, period=period, letters=letters))


def _statistics(
    read: Read, key: list[str], counted: dict[str, str], **more: tuple[str, str]
) -> flow.Stream:
    """Apply a function to each column in ``counted``: overall, and in each price band."""
    masked, aggregates = {}, {}
    for column, function in counted.items():
        aggregates[f"all_{column}"] = (column, function)
        for band, condition in PRICE_BANDS.items():
            name = f"{band}_{column}"
            masked[name], aggregates[name] = pl.when(condition).then(column), (name, function)
    bids = read("bid", *BID, "channel")
    bids = bids.map(select(*BID, "channel", day=DAY, minute=MINUTE, **masked))
    return bids.key_by(*key).aggregate(**aggregates, **more)


_COUNTS = {"price": "count", "bidder": "count_distinct", "auction": "count_distinct"}


def q15(read: Read) -> flow.Stream:
    """Bids, bidders and auctions by day."""
    return _statistics(read, ["day"], _COUNTS)


def q16(read: Read) -> flow.Stream:
    """Bids, bidders and auctions by channel and day."""
    return _statistics(read, ["channel", "day"], _COUNTS, latest=("minute", "max"))


def q17(read: Read) -> flow.Stream:
    """Price statistics by auction and day."""
    prices = {function: ("price", function) for function in ("min", "max", "mean", "sum")}
    return _statistics(read, ["auction", "day"], {"price": "count"}, **prices)


def q18(read: Read) -> flow.Stream:
    """The last bid of each bidder for each auction."""
    return q0(read).key_by("bidder", "auction").top(1, ["date_time", "price"])


def q19(read: Read) -> flow.Stream:
    """The ten highest bids of each auction."""
    return q0(read).key_by("auction").top(10, ["price", "date_time"], rank="rank")


def q20(read: Read) -> flow.Stream:
    """The bids in one category, with their auctions."""
    return _with_auction(read, pc.field("category") == 10)


def q21(read: Read) -> flow.Stream:
    """The channel id of each bid, from its channel or its URL."""
    known = {"apple": "0", "google": "1", "facebook": "2", "baidu": "3"}
    in_url = pl.col("url").str.extract(r"(?:^|&)channel_id=([^&]*)")
    channel_id = pl.col("channel").str.to_lowercase().replace_strict(known, default=in_url)
    columns = select(*BID[:3], "channel", channel_id=channel_id)
    bids = read("bid", *BID[:3], "channel", "url")
    return bids.map(lambda batch: columns(batch).drop_nulls("channel_id"))


def q22(read: Read) -> flow.Stream:
    """The directories of each bid's URL."""
    parts = pl.col("url").str.split("/")
    directories = {f"dir{n}": parts.list.get(n + 2, null_on_oob=True) for n in (1, 2, 3)}
    return read("bid", *BID[:3], "channel", "url").map(select(*BID[:3], "channel", **directories))


QUERIES: dict[str, Callable[[Read], flow.Stream]] = {
    "sum": running_sum,
    **{f"q{number}": globals()[f"q{number}"] for number in range(23)},
}
