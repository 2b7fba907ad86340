"""What each operator emits if it gets one row at a time, in event-time order. Plain Python.

A row is a dict with the key ``k``; times are nanoseconds. Operators round them down to
microseconds, except in joins and for ``first`` and ``last``.
"""

from collections import defaultdict

SECOND = 10**9


def floor_us(time):
    return time // 1000 * 1000


def by_key(rows, *names):
    groups = defaultdict(list)
    for row in rows:
        groups[tuple(row[name] for name in names or ["k"])].append(row)
    return groups.values()


def lifetimes(rows, time, ttl, *key):
    """The rows of each key, cut where more than its TTL lies between two."""
    for own in by_key(rows, *key):
        lifetime = []
        for row in own:
            idle = floor_us(row[time]) - floor_us((lifetime or [row])[-1][time])
            if ttl is not None and idle > ttl:
                yield lifetime
                lifetime = []
            lifetime.append(row)
        yield lifetime


def windows(rows, time, length, every, offset):
    groups = defaultdict(list)
    for row in rows:
        last = (row[time] + offset) // every * every - offset
        for start in range(last, last - length, -every):
            groups[row["k"], start].append(row)
    return [({"k": key, "window": start}, own) for (key, start), own in groups.items()]


def sessions(rows, time, gap):
    found = []
    for own in by_key(rows):
        end = None
        for row in own:
            if end is None or floor_us(row[time]) >= end:
                found.append(({"k": row["k"], "window": floor_us(row[time])}, []))
            end = found[-1][0]["window_end"] = floor_us(row[time]) + gap
            found[-1][1].append(row)
    return found


def aggregates(rows):
    values = [row["v"] for row in rows if row["v"] is not None]
    return {
        "id": rows[0]["id"],
        "v": values[-1] if values else None,
        "n": len(rows),
        "total": sum(values) if values else None,
        "low": min(values, default=None),
        "kinds": len(set(values)),
    }


def top(rows, n, by, descending):
    """Of two equal rows the later one is greater; nulls are last."""
    sign = -1 if descending else 1
    places = sorted(
        range(len(rows)), key=lambda i: (rows[i][by] is None, sign * (rows[i][by] or 0), sign * i)
    )
    return [rows[place] | {"rank": rank} for rank, place in enumerate(places[:n], 1)]


def chained(digest, row):
    """Depends on the order of the rows."""
    return ((digest or 0) * 31 + row["id"]) % 1_000_003


def timer_after(row, due, time, delays):
    """The timer after ``row``: its value keeps, cancels or moves it, also backwards."""
    if row["v"] is None:
        return due
    return None if row["v"] == 0 else floor_us(row[time]) + delays[row["v"] % len(delays)]


def timers(rows, time, delays, period, ttl, watermark):
    """Each row and each timer emits the digest of its key. ``watermark`` is the last finite one."""
    emitted = []

    def fire(key, due, digest):
        emitted.append({"k": key, time: due, "v": 1, "id": -digest})
        return None if period is None else due + period

    for own in lifetimes(rows, time, ttl):
        digest = due = None
        expiry = float("inf")
        for row in own:
            while due is not None and due <= row[time]:
                due = fire(own[0]["k"], due, digest)
            digest, due = chained(digest, row), timer_after(row, due, time, delays)
            emitted.append({"k": row["k"], time: floor_us(row[time]), "v": row["v"], "id": digest})
            expiry = expiry if ttl is None else floor_us(row[time]) + ttl
        later = [row[time] for row in rows if row["k"] == own[0]["k"] and row[time] > expiry]
        while due is not None and due <= min(expiry, max([watermark, *later])):
            due = fire(own[0]["k"], due, digest)
        if due is not None and due <= expiry:  # once, at the end of the input
            due = fire(own[0]["k"], due, digest)
    return emitted


def join(left, right, time, within, *, asof, outer):
    pairs = []
    for row in left:
        matches = [
            other
            for other in right
            if row["k"] is not None
            and other["k"] == row["k"]
            and (within is None or abs(other["ts"] - row[time]) <= within)
            and not (asof and other["ts"] > row[time])
        ]
        ids = [other["id"] for other in (matches[-1:] if asof else matches)]
        pairs += [row | {"id_right": it} for it in ids or [None] * outer]
    return pairs
