"""What must be true of the chat rooms. Run `chatroom test rooms.py`, or `pytest`."""

import rooms
from rooms import Room

from chatroom import testing


@testing.at_rest
def history_is_what_was_said(world: testing.World) -> None:
    calls = [call for call in world.calls(Room, "say") if call.ok]
    for key in sorted({call.key for call in calls} | set(world.states(Room))):
        said = sorted((call.value, call.arguments["name"], call.arguments["text"]) for call in calls if call.key == key)
        events = world.events(Room, key)[len(world.start.events(Room, key)) :]
        history = [(event["number"], event["name"], event["text"]) for event in events]
        assert history == said


@testing.at_rest
def numbers_have_no_gap(world: testing.World) -> None:
    for key, room in world.states(Room).items():
        numbers = [event["number"] for event in world.events(Room, key)]
        # A backup has only the latest messages of a busy room.
        dropped = world.start.states(Room).get(key, Room()).messages - len(world.start.events(Room, key))
        assert numbers == list(range(dropped + 1, room.messages + 1))


def test_rooms() -> None:
    testing.simulate(rooms.__file__, seeds=20)
