"""What must be true of the queue. Run `chatroom test jobs.py`."""

import random

from jobs import Queue

from chatroom import testing

# No real queue has these keys. That of a backup may have files that were pushed before the run.
KEYS = ["test-photos", "test-videos"]


@testing.workload
def uploads(client: testing.Client) -> None:
    client.get(Queue, random.choice(KEYS)).push(f"file-{random.randrange(100)}")


@testing.at_rest
def no_file_is_counted_twice(world: testing.World) -> None:
    for key in KEYS:
        pushed = sum(call.key == key for call in world.calls(Queue, "push"))
        assert world.states(Queue).get(key, Queue()).done <= pushed
