"""Corrections of dates, timestamps and durations.

- ``zones``: local times and instants that meet a time zone.
- ``late_years``: refuses daylight saving time after 2099.
- ``arithmetic``: sums with intervals, and the fields and sums of durations.
- ``comparing``: comparisons of different units, and of years.
- ``limits``: an error instead of a wrong value where a time does not fit its type.
- ``fallback``: the plan with which a query starts again after such an error.
- ``widening``: the operators of that plan, which compute in microseconds and lose no digits.
- ``traversal``: applies a rule wherever values meet, also in unions, subqueries and calls.
- ``units``: the vocabulary of these modules.
"""
