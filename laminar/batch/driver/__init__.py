"""The driver of a batch job: a pool of worker processes, and the job that runs on it.

From the outside in:

- ``running``: runs a program, such as a SQL query, from opening its output to publishing it.
- ``pool``: keeps the workers alive, and runs one job at a time.
- ``job``: the interface through which a program adds stages and waits for them.
- ``stage``: the definition of a stage, and the merge tasks that a large stage gets.
- ``dispatcher``: turns workers' messages into scheduler events, and orders into commands.
- ``members``: the worker processes, each with its queue of commands.
- ``task_inputs``: tells workers where the inputs of their tasks are.
- ``call_policy``: retries, timeouts and warnings for calls of the user's functions.
"""
