"""The application of cli/entity/tests/cases.txt, whose handlers do what their arguments say."""

import functools
import json
import re
from datetime import datetime, timedelta, timezone
from typing import Any

import chatroom

EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
MILLISECOND = timedelta(milliseconds=1)
# The service that the step `reach` needs.
OUTSIDE = {"is_down": False}


def expand(text):
    text = re.sub(r"<U\+(\w+)>", lambda match: chr(int(match[1], 16)), text)
    return re.sub(r"<(\d+)\*(.*?)>", lambda match: int(match[1]) * match[2], text)


def words(text, count):
    return [expand(word) for word in text.split(" ", count - 1)]


def given(word, convert=str):
    return None if word == "-" else convert(word)


def duration(word):
    return int(word) * MILLISECOND


def compact(value):
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))


def stop(verb, rest):
    if verb == "refuse":
        raise chatroom.Refused(expand(rest))
    if verb == "retry":
        raise chatroom.Retry(expand(rest))
    if verb == "fail":
        raise OSError("out of paper")
    # No case expects this refusal, whereas many expect a failure.
    raise chatroom.Refused(f"the puppet has no step {verb}")


@chatroom.task(attempts=2, timeout=60, backoff=1, concurrency=3)
def work(task, steps: str):
    for step in steps.split("; "):
        verb, _, rest = step.partition(" ")
        if verb == "return":
            return json.loads(expand(rest))
        if verb == "identify":
            return f"{task.key} {task.id} {task.attempt} {task.caller}"
        if verb == "emit":
            task.emit(json.loads(expand(rest)))
        elif verb != "flaky":
            stop(verb, rest)
        elif task.attempt == 1:
            stop("fail", "")
    return None


@chatroom.authorize
def authorize(request):
    verb, _, rest = request.headers["Step"].partition(" ")
    if verb == "return":
        return json.loads(rest)
    if verb == "body":
        return request.body.decode()
    if verb == "cookie":
        return request.cookies[rest]
    if verb == "identify":
        names = [request.action, request.type, request.key, request.handler]
        return " ".join([*names, compact(request.arguments), compact(request.where)])
    return stop(verb, rest)


@functools.cache
def other():
    """Returns the receiver of messages. A worker would serve it if the module named it."""

    @chatroom.entity
    class Other:
        def run(self, ctx, steps: str) -> Any: ...

    return Other


@chatroom.entity(io=False)
class Puppet:
    value: Any = None
    notes: chatroom.Map[Any] = chatroom.Map()

    def run(self, ctx, steps: str):
        for step in steps.split("; "):
            verb, _, rest = step.partition(" ")
            if verb == "return":
                return json.loads(expand(rest))
            if verb in ("item", "count", "items", "events", "last"):
                return self._read(ctx, verb, rest)
            facts = {"get": self.value, "identify": [ctx.key, ctx.id], "date": (ctx.date - EPOCH) // MILLISECOND}
            facts.update(caller=ctx.caller, traceparent=ctx.traceparent)
            if verb in facts:
                return facts[verb]
            self._act(ctx, verb, rest)
        return None

    @chatroom.query
    def look(self, ctx, steps: str):
        return self.run(ctx, steps)

    @chatroom.internal
    def hidden(self, ctx, steps: str):
        return self.run(ctx, steps)

    def resume(self, ctx, result: chatroom.Result[str], steps: str):
        ctx.publish(f"{result.code}: {result.value if result.ok else result.error}")
        return self.run(ctx, steps)

    def _read(self, ctx, verb, rest):
        if verb == "item":
            return self.notes.get(expand(rest))
        if verb == "count":
            return len(self.notes)
        if verb == "items":
            start, end, order, limit = words(rest, 4)
            bounds = {"start": given(start), "stop": given(end)}
            return list(self.notes.items(**bounds, reverse=order == "desc", limit=given(limit, int)))
        if verb == "last":
            return [event.value for event in ctx.events(last=int(rest))]
        after, limit = words(rest, 2)
        return [event.value for event in ctx.events(int(after), given(limit, int))]

    def _message(self, ctx, verb, rest):
        message, _, then = rest.partition(" then ")
        callback = {"then": self.resume, "context": {"steps": expand(then)}} if then else {}
        if verb == "send":
            key, steps = words(message, 2)
            ctx.send(other(), key, **callback).run(steps=steps)
        elif verb == "ask":
            ctx.ask(*words(message, 2), **callback)
        elif verb == "post":
            name, delay, timeout, key, steps = words(message, 5)
            options = {"name": given(name), "delay": given(delay, duration) or 0, "timeout": given(timeout, duration)}
            ctx.send(other(), key, **options, **callback).run(steps=steps)
        else:
            name, delay, steps = words(message, 3)
            ctx.publish(ctx.start(work, name=given(name), delay=given(delay, duration) or 0, **callback)(steps))

    def _act(self, ctx, verb, rest):
        if verb == "set":
            self.value = json.loads(expand(rest))
        elif verb == "put":
            key, value = words(rest, 2)
            self.notes[key] = json.loads(value)
        elif verb == "remove":
            self.notes.pop(expand(rest), None)
        elif verb == "clear":
            self.notes.clear()
        elif verb == "publish":
            ctx.publish(json.loads(expand(rest)))
        elif verb == "tick":
            ctx.publish(f"{rest} at {round(ctx.now * 1000)}")
        elif verb == "delete":
            ctx.delete()
        elif verb == "defer":
            ctx.defer()
        elif verb == "park":
            self.notes[rest] = ctx.defer()
        elif verb in ("unpark", "dismiss"):
            key, _, answer = rest.partition(" ")
            if key in self.notes:
                self._act(ctx, "reply" if verb == "unpark" else "reject", f"{self.notes[key]} {answer}")
        elif verb == "repeat":
            count, _, step = rest.partition(" ")
            for number in range(int(count)):
                self._act(ctx, *step.replace("#", str(number)).split(" ", 1))
        elif verb == "confess":
            stop("refuse", f"{(ctx.date - EPOCH) // MILLISECOND} for {ctx.caller}.")
        elif verb == "reach":
            if OUTSIDE["is_down"]:
                stop("retry", "down")
        elif verb == "reply":
            token, value = words(rest, 2)
            ctx.reply(token, json.loads(value))
        elif verb == "reject":
            ctx.refuse(*words(rest, 2))
        elif verb in ("send", "ask", "post", "start"):
            self._message(ctx, verb, rest)
        elif verb == "at":
            name, date, steps = words(rest, 3)
            ctx.at(EPOCH + duration(date), given(name)).run(steps)
        elif verb == "every":
            name, rule, zone, steps = words(rest, 4)
            ctx.every(duration(rule) if rule.isdigit() else rule.replace("_", " "), zone, given(name)).run(steps)
        elif verb == "timer":
            name, milliseconds, steps = words(rest, 3)
            ctx.after(float(milliseconds) / 1000, name).run(steps)
        elif verb == "after":
            milliseconds, steps = words(rest, 2)
            ctx.after(float(milliseconds) / 1000).run(steps)
        elif verb == "cancel":
            ctx.cancel(expand(rest))
        else:
            stop(verb, rest)
