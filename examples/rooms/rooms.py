"""Durable chat rooms: `chatroom run rooms.py --http 8080 --static static`, then open http://127.0.0.1:8080."""

import time

import chatroom


@chatroom.entity(io=False)
class Room:
    """The history is the room's event stream, so the state stays small however much is said."""

    messages: int = 0

    def say(self, ctx: chatroom.Context, name: str, text: str) -> int:
        """Sends a message to everyone in the room, and returns its number."""
        if not name.strip() or len(name) > 24:
            raise chatroom.Refused("a name needs 1 to 24 characters")
        if not text.strip() or len(text) > 2000:
            raise chatroom.Refused("a message needs 1 to 2000 characters")
        self.messages += 1
        ctx.publish({"number": self.messages, "name": name, "text": text, "time": time.time()})
        return self.messages
