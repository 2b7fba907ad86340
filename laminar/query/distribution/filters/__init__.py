"""Runtime filters: what a finished stage has shown saves work in the stages that have not run.

- ``pruning``: its values reach the scans as constants, and skip files and row groups.
- ``key_filters``: its rows drop rows without a partner, before their first shuffle.
- ``top_k``: a scan of only the sort key gives a bound for ``ORDER BY … LIMIT``.
- ``row_filters``: a selective condition is tested before a scan decodes the other columns.
- ``condition_order``: a filter tests its cheap and selective conditions first.
- ``hazards``: says where a filter that is not exact could make a valid query fail.
"""
