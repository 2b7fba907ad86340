"""What batch jobs share, and the runtime for those that are stages of tasks.

``options`` and ``spec`` say what the user asks for, ``planner`` inspects the inputs, ``publisher``
makes the output visible, and ``summary`` reports on a run. ``driver`` gives tasks to the processes
of ``worker`` as ``scheduling`` decides; ``protocol`` has their messages.
"""
