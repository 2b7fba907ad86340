"""The shuffle between two stages, laid out so that its cost follows its bytes.

- ``merge_plan``: decides whether the outputs of a large stage are merged, and how.
- ``ranged_rows``: how a task writes rows that will be merged.
- ``shares``: gives each reading task the sizes of only its own partitions.
"""
