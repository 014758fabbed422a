"""What must be true of the queue. Run `chatroom test jobs.py`."""

from jobs import Queue

from chatroom import testing


@testing.at_rest
def no_file_is_counted_twice(world: testing.World) -> None:
    for key, queue in world.states(Queue).items():
        before = world.start.states(Queue).get(key)
        pushed = sum(call.key == key for call in world.calls(Queue, "push"))
        # A backup's queue may have files that were pushed before the run.
        assert before is not None or queue.done <= pushed
