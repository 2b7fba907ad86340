"""``python -m laminar.flow``: a worker process, started by :mod:`.supervisor`."""

from laminar.flow.runtime.worker import main

if __name__ == "__main__":
    main()
