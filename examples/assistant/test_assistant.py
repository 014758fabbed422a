"""What must be true of the assistant. Run `chatroom test assistant.py`, or `pytest`."""

import random

import assistant
from assistant import Chat

from chatroom import testing


@testing.workload
def users(client: testing.Client) -> None:
    chat = client.get(Chat, random.choice(["ann", "bob", "cat"]))
    chat.say(random.choice(["hello", "research 5", "research 900"]))
    random.choice([chat.history, chat.history, chat.stop])()


@testing.at_rest
def nobody_waits_for_ever(world: testing.World) -> None:
    for chat in world.states(Chat).values():
        assert not chat.is_working
        assert list(chat.messages.values())[-1].role != "user"


@testing.at_rest
def each_answer_was_streamed(world: testing.World) -> None:
    for key in world.states(Chat):
        streamed = ""
        for event in world.events(Chat, key):
            streamed = "" if "answer" in event else streamed + event.get("token", "")
            if event.get("role") == "assistant" and not event["text"].startswith("("):
                assert streamed.strip() == event["text"]


def test_assistant() -> None:
    testing.simulate(assistant.__file__, seeds=20)
