"""The task scheduler: decides which task runs where, and what runs again. Pure.

Invariant: under any sequence of losses, arrivals and duplicate attempts, the result is one that an
undisturbed run could give.

A job is a sequence of *stages*, each a list of *tasks*. A task reads the outputs of tasks of
earlier stages, and writes one output, which stays on its worker. The caller adds a stage when it
knows the sizes of its inputs, and *holds* a stage until it has added all that read it::

                  an output is needed if its stage is held, or a waiting task reads it

               needed, and has no output          its inputs exist, and a slot is free
       idle ──────────────────────────▶ waiting ──────────────────────────────────▶ running
        ▲                                  ▲                                          │ │
        │                                  └───── its worker or an input is lost ─────┘ │
        │  its output is lost or dropped                                                │
        └─────────────────────────────── available ◀──── the first attempt finishes ────┘

So a loss itself starts nothing: need travels from the held stages back through the missing outputs,
and stops at those that exist.

A task may give other rows when it runs again. Each output therefore has a digest, which the task
remembers after the output is gone. If a new one differs, every task that has started on the old
one is reset, and so are their readers. No two versions of an output ever reach the result.

The interface:

- ``stages``: how a job describes its tasks.
- ``task_sizes``: how a job divides its input into tasks.
- ``scheduler``: the state machine, which takes events and returns orders. Start reading here.
- ``orders``: the actions that the caller carries out.

The parts of the scheduler:

- ``lineage``: the dependency graph, which says what must run.
- ``placement``: the choice of a worker for each task; ``locality`` keeps related tasks together.
- ``durations``: straggler detection, for speculative second attempts.
- ``retries``: the limits after which a job fails.
- ``workers``, ``attempts``, ``holders``: the workers, what they run, and the outputs they hold.

Throughout, a ``dict[X, None]`` is an ordered set, which keeps the decisions deterministic.
"""
