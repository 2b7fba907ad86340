"""The Python API of batch jobs: ``Context``, ``sql``, ``map_partitions`` and ``map_batches``.

Like a ``SparkSession``, a context keeps its workers and a catalog of tables between calls. This
package validates a call's arguments and prepares its inputs. ``laminar.query`` or
``laminar.compute`` then plans the job, and ``laminar.batch`` runs it.

The modules, from the API down::

    functions         ``laminar.sql`` and the two functions: a context for one call
    single_call       runs such a call, and starts its first worker early
    context           ``laminar.Context``: the public methods, and the context's lifetime
    function_methods  the methods of a context that call a function
    keywords          the types and documentation of all keyword arguments

    sql_call          one call of ``Context.sql``, from its arguments to its result
    statement_runner  runs each statement: CREATE, DROP, SHOW TABLES or a query
    function_call     one call of such a method, from its arguments to its result

    state             what all calls share: the catalog, storage, job runner and common arguments
    catalog           the inputs, tables and views, by name
    storage           the files of tables, and of inputs that were in memory
    runner            sizes the workers for a job, and runs the job
    workers           the worker pools, and the thread of their event loop
    notebook          the progress bar in Jupyter
"""
