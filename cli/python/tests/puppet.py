"""The application of cli/entity/tests/cases.txt, whose handlers do what their arguments say."""

import json
import re
from typing import Any

import chatroom


def expand(text):
    text = re.sub(r"<U\+(\w+)>", lambda match: chr(int(match[1], 16)), text)
    return re.sub(r"<(\d+)\*(.*?)>", lambda match: int(match[1]) * match[2], text)


def words(text, count):
    return [expand(word) for word in text.split(" ", count - 1)]


@chatroom.entity
class Puppet:
    value: Any = None

    def run(self, ctx, steps: str):
        for step in steps.split("; "):
            verb, _, rest = step.partition(" ")
            if verb == "return":
                return json.loads(expand(rest))
            if verb == "get":
                return self.value
            if verb == "identify":
                return [ctx.key, ctx.id]
            self._act(ctx, verb, rest)
        return None

    @chatroom.internal
    def hidden(self, ctx, steps: str):
        return self.run(ctx, steps)

    def resume(self, ctx, result: chatroom.Result[str], steps: str):
        ctx.publish(f"{result.code}: {result.value if result.ok else result.error}")
        return self.run(ctx, steps)

    def _act(self, ctx, verb, rest):
        if verb == "set":
            self.value = json.loads(expand(rest))
        elif verb == "refuse":
            raise chatroom.Refused(expand(rest))
        elif verb == "retry":
            raise chatroom.Retry(expand(rest))
        elif verb == "fail":
            raise OSError("out of paper")
        elif verb == "publish":
            ctx.publish(json.loads(expand(rest)))
        elif verb == "tick":
            ctx.publish(f"{rest} at {round(ctx.now * 1000)}")
        elif verb == "delete":
            ctx.delete()
        elif verb == "defer":
            ctx.defer()
        elif verb == "reply":
            token, value = words(rest, 2)
            ctx.reply(token, json.loads(value))
        elif verb == "reject":
            ctx.refuse(*words(rest, 2))
        elif verb in ("send", "ask"):
            message, _, then = rest.partition(" then ")
            receiver, text = words(message, 2)
            callback = {"then": self.resume, "context": {"steps": expand(then)}} if then else {}
            if verb == "send":
                ctx.send("Other", receiver, **callback).run(steps=text)
            else:
                ctx.ask(receiver, text, **callback)
        elif verb == "timer":
            name, milliseconds, steps = words(rest, 3)
            ctx.after(float(milliseconds) / 1000, name).run(steps)
        elif verb == "after":
            milliseconds, steps = words(rest, 2)
            ctx.after(float(milliseconds) / 1000).run(steps)
        elif verb == "cancel":
            ctx.cancel(expand(rest))
        else:
            # No case expects this refusal, whereas many expect a failure.
            raise chatroom.Refused(f"the puppet has no step {verb}")
