/* Samples CPU time. Linux sends SIGPROF to the thread that is running, so a thread that holds the
   GIL while it waits for a core is not counted. */
#include <signal.h>
#include <stdint.h>
#include <sys/time.h>

#define INTERVAL_US 4000

static uint64_t *counts; /* samples without and with the GIL, shared between processes */
static int (*holds_gil)(void);
/* Any other model may allocate on first use, which a signal handler must not. */
static __thread int imports __attribute__((tls_model("initial-exec")));

static void sample(int number) {
    if (!imports) __atomic_fetch_add(&counts[holds_gil() != 0], 1, __ATOMIC_RELAXED);
}

void add_imports(int change) { imports += change; }

int start(uint64_t *shared, int (*check)(void)) {
    struct sigaction action = {.sa_handler = sample, .sa_flags = SA_RESTART};
    struct itimerval timer = {{0, INTERVAL_US}, {0, INTERVAL_US}};
    counts = shared;
    holds_gil = check;
    return sigaction(SIGPROF, &action, 0) || setitimer(ITIMER_PROF, &timer, 0);
}
