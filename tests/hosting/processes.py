"""A cluster of processes on this machine, each with an agent, as a cluster's scheduler has them."""

import pickle
import subprocess
import sys

from laminar.hosting.agents.capacity import Review
from laminar.hosting.cores import WorkerSize
from laminar.hosting.local import environment

PROGRAM = """
import pickle, sys
from laminar.hosting.agents import agent
agent.run(pickle.load(sys.stdin.buffer))
"""
POD = PROGRAM.replace("))", "), forwards_sigterm=True)")


class ProcessCluster:
    """Starts a process for each agent."""

    start_max_s = 30.0
    addresses = ("127.0.0.1:9",)
    prefix = ()
    """The command prefix of the next agent."""

    def __init__(self, workers: int, program: str = PROGRAM) -> None:
        self.size = WorkerSize(workers, 1, 64 << 20)
        self.program = program
        self.agents: dict[str, subprocess.Popen] = {}
        self.tickets = []

    def launch(self, ticket):
        self.tickets.append(ticket)
        self.agents[ticket.agent] = process = subprocess.Popen(
            [*self.prefix, sys.executable, "-P", "-c", self.program],
            stdin=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=environment(),
        )
        with process.stdin as pipe:
            pipe.write(pickle.dumps(ticket))

    def review(self, starting):
        return Review()

    def ended(self):
        return {name: _exit_reason(it) for name, it in self.agents.items() if it.poll() is not None}

    def close(self):
        for process in self.agents.values():
            process.wait(20)
            process.stderr.close()


def _exit_reason(process):
    last = (
        process.stderr.read().decode().strip().splitlines()[-1:]
        if not process.stderr.closed
        else []
    )
    return f"has ended with code {process.returncode} {last}"
