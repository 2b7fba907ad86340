"""A node that calls the functions of this file on request: ``retaining_peer.py SEED``.

Run as a script, this file imports a release, so it uses the public API only. Requests and results
are pickled on the standard streams.
"""

import pickle
import sys

import laminar


def write(node, rows, options):
    return node.write_shuffle("rows", rows, **options)


def read(node, outputs, partitions):
    return node.read_shuffle(outputs, partitions).read_all()


def read_own(node):
    return read(node, node.list_outputs(), None)


def drop_outputs(node, outputs):
    node.drop_outputs(outputs)


def drop_everywhere(node):
    node.drop_shuffle("rows", everywhere=True)


def serve(seed):
    gossip = laminar.GossipConfig(interval_s=0.05, suspicion_intervals_max=500, leave_timeout_s=0.2)
    with laminar.connect(laminar.NodeConfig("old", seeds=(seed,), gossip=gossip)) as node:
        node.ready(2, timeout_s=60)
        while sys.stdin.buffer.peek():
            function, *arguments = pickle.load(sys.stdin.buffer)
            pickle.dump(globals()[function](node, *arguments), sys.stdout.buffer)
            sys.stdout.buffer.flush()


if __name__ == "__main__":
    serve(sys.argv[1])
