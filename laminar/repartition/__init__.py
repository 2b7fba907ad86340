"""The batch job behind ``laminar shuffle``: repartitions files by key on many processes.

``run_shuffle`` is the API and ``spec`` its validated request. ``planner`` divides the input,
``coordinator`` assigns splits with the pure ``scheduler``, and ``worker`` moves the rows;
``protocol`` has their messages. Files and tables are read and written by :mod:`laminar.io`.
"""
