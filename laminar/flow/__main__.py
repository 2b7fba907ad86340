"""``python -m laminar.flow``: a worker process, started by :mod:`.supervisor`."""

import gc

if __name__ == "__main__":
    gc.disable()  # imports leave no garbage worth collecting
    from laminar.flow.runtime.worker import main

    main()
