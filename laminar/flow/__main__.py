"""``python -m laminar.flow``: a worker process, started by :mod:`.supervisor`."""

import gc
import sys

WORKER_MODULE = "laminar.flow"

NO_WARM_UP = "--no-warm-up"
"""The argument for the workers of a small job, for which a warm-up takes longer than the work."""

if __name__ == "__main__":
    gc.disable()  # imports leave no garbage worth collecting
    from laminar.flow.runtime.worker import main

    main(warms_up=NO_WARM_UP not in sys.argv)
