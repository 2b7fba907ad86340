"""The worker process, which runs the tasks of one job after another.

Running tasks:

- ``process``: the main loop, and the threads that report progress and release memory.
- ``executor``: executes the driver's commands, and runs attempts in thread pools.
- ``attempt``: the interface through which a task reads its inputs and writes its output.
- ``calls``: the stacks and results of calls of a user's function.
- ``merging``: the task that merges the outputs of a large stage.
- ``partitioned_input``: verifies an input that is read without a shuffle.
- ``results``, ``result_writer``: write the files of the last stage.

Statistics:

- ``heavy_hitters``: the most frequent keys.
- ``process_memory``: the resident memory of the process.

Setting up the process:

- ``allocators``: settings for jemalloc and mimalloc.
- ``environment``: checks the output and spill folders when a job first uses them.
- ``script_code``: lets a function's forked pool call the code of the job's script.
- ``signals``: lets a user's function have the main thread, and receives SIGTERM.
- ``user_code``: the driver's modules and log levels.
- ``without_pandas``: a faster start, without importing pandas.
"""
