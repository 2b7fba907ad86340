"""A peer restarts on another port and is rediscovered, because it publishes its address.

Every receiver with a ``kv`` writes its address there, and a sender looks the address up each time
it connects. No address is configured manually.
"""

from __future__ import annotations

import anyio
import pyarrow as pa

from laminar import Data, InMemoryKv, ShuffleReceiver, ShuffleSender


def greeting(text: str) -> Data:
    """One row."""
    return Data(pa.record_batch({"text": [text]}))


async def show_next(receiver: ShuffleReceiver) -> None:
    """Receive one batch and print it."""
    peer, message = await receiver.recv()
    if isinstance(message, Data):
        print(f"  bob got {message.batch['text'][0].as_py()!r} from {peer}")


async def main() -> None:
    """Send to a peer before and after it restarts."""
    kvs = InMemoryKv.cluster(["alice", "bob"])
    async with ShuffleSender("alice", kv=kvs["alice"]) as sender:
        async with ShuffleReceiver.bind("bob", kv=kvs["bob"]) as receiver:
            print("bob is up")
            await sender.send_to("bob", greeting("hello"))
            await show_next(receiver)
            first_addr = receiver.local_addr
            await sender.flush()

        async with ShuffleReceiver.bind("bob", kv=kvs["bob"]) as receiver:
            same = receiver.local_addr == first_addr
            print(f"bob restarted on {'the same' if same else 'another'} port")
            # If bob had left with unconsumed data, this would raise the error once.
            await sender.send_to("bob", greeting("hello again"))
            await show_next(receiver)


if __name__ == "__main__":
    anyio.run(main)
