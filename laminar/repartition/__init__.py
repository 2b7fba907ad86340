"""The pipelined job that repartitions files by key: ``laminar shuffle``.

``run_shuffle`` is its Python API. ``coordinator`` assigns splits with the pure ``scheduler``, and
``worker`` moves the rows; ``protocol`` has their messages. The request and the input planner are in
:mod:`laminar.batch`.

The job does not run as stages of tasks: rows go straight from readers to writers, which needs no
scratch disk and less CPU.
"""
