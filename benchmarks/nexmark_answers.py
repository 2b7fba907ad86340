"""The result of each query in ``nexmark_queries.py``, as DuckDB SQL."""

UPSERT_KEYS = {
    "sum": ["auction"],
    "q4": ["category"],
    "q6": ["seller"],
    "q9": ["auction"],
    "q15": ["day"],
    "q16": ["channel", "day"],
    "q17": ["auction", "day"],
    "q18": ["bidder", "auction"],
    "q19": ["auction", "rank"],
}
"""These queries emit updates; the SQL gives the last row of each key."""

_BID = "auction, bidder, price, date_time"
_DAY, _MINUTE = "date_time::date::text", "strftime(date_time, '%H:%M')"
_TUMBLE = "time_bucket(interval 10 second, date_time)"
_JOINED = """(
    select auction, bidder, price, bid.date_time, item_name, a.date_time as opened, expires,
        seller, category
    from bid join auction as a on a.id = bid.auction)"""
_WINNERS = f"""(
    from {_JOINED} where date_time between opened and expires
    qualify row_number() over (partition by auction order by price desc, date_time) = 1)"""


def _banded(*counted: str) -> str:
    bands = ("true", "price < 10000", "price between 10000 and 999999", "price > 999999")
    return ", ".join(f"count({what}) filter ({band})" for what in counted for band in bands)


_COUNTS = _banded("*", "distinct bidder", "distinct auction")

ANSWERS = {
    "sum": "select auction, sum(price) from bid group by all",
    "q0": f"select {_BID}, extra from bid",
    "q1": "select auction, bidder, price * 0.908e0, date_time from bid",
    "q2": "select auction, price from bid where auction % 123 = 0",
    "q3": """
        select name, city, state, auction.id from person join auction on person.id = seller
        where state in ('or', 'id', 'ca') and category = 10""",
    "q4": f"select category, sum(price) / count(*) from {_WINNERS} group by all",
    "q5": """
        from (
            select auction, time_bucket(interval 2 second, date_time) - to_seconds(back) as start,
                count(*) as bids
            from bid, range(0, 10, 2) as t(back) group by all)
        qualify bids = max(bids) over (partition by start)""",
    "q6": f"""
        select seller, sum(price) / count(*) from (
            from {_WINNERS}
            qualify row_number()
                over (partition by seller order by expires desc, auction desc) < 11)
        group by all""",
    "q7": f"""
        select {_BID}, {_TUMBLE} as start from bid
        qualify price = max(price) over (partition by start)""",
    "q8": f"""
        from (select distinct id, name, {_TUMBLE} as start from person)
        semi join (select seller as id, {_TUMBLE} as start from auction) using (id, start)""",
    "q9": f"from {_WINNERS}",
    "q10": f"select {_BID}, extra, {_DAY}, {_MINUTE} from bid",
    "q11": """
        select bidder, min(date_time), count(*), max(date_time) + interval 10 second from (
            select *, count(*) filter (pause >= interval 10 second)
                over (partition by bidder order by date_time) as number
            from (
                select bidder, date_time,
                    date_time - lag(date_time)
                        over (partition by bidder order by date_time) as pause
                from bid))
        group by bidder, number""",
    # Processing-time windows differ between runs; these are their totals.
    "q12": "select bidder, count(*) from bid group by all",
    "q13": f"select {_BID}, (auction % 10000)::text from bid",
    "q14": """
        select auction, bidder, date_time, extra, price * 0.908e0 as euros,
            case when hour(date_time) not between 7 and 19 then 'nightTime'
                when hour(date_time) between 8 and 18 then 'dayTime' else 'otherTime' end,
            length(extra) - length(replace(extra, 'c', ''))
        from bid where euros > 1e6 and euros < 5e7""",
    "q15": f"select {_DAY}, {_COUNTS} from bid group by all",
    "q16": f"select channel, {_DAY}, {_COUNTS}, max({_MINUTE}) from bid group by all",
    "q17": f"""
        select auction, {_DAY}, {_banded("*")}, min(price), max(price), sum(price) / count(*),
            sum(price)
        from bid group by all""",
    "q18": f"""
        select {_BID}, extra from bid qualify 1 = row_number()
            over (partition by bidder, auction order by date_time desc, price desc)""",
    "q19": f"""
        select {_BID}, extra,
            row_number() over (partition by auction order by price desc, date_time desc) as place
        from bid qualify place <= 10""",
    "q20": f"from {_JOINED} where category = 10",
    "q21": """
        select auction, bidder, price, channel, coalesce(
            (list_position(['apple', 'google', 'facebook', 'baidu'], lower(channel)) - 1)::text,
            regexp_extract_all('&' || url, '&channel_id=([^&]*)', 1)[1]) as id
        from bid where id is not null""",
    "q22": """
        select auction, bidder, price, channel, parts[4], parts[5], parts[6]
        from (select *, split(url, '/') as parts from bid)""",
}
