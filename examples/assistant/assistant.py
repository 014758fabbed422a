"""An assistant whose model streams its answers, and may run a tool that takes minutes.

    chatroom run assistant.py --http 8080
    curl -N localhost:8080/Chat/ann/events &
    curl localhost:8080/Chat/ann/say -d '{"text": "research 90"}'
"""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Literal

import chatroom
from chatroom import Context, Refused, Result

# How many of the latest messages the model sees.
CONTEXT = 20
MAX_TEXT = 4000


@dataclass
class Message:
    role: Literal["user", "assistant", "tool"]
    text: str


async def model(history: list[Message]) -> AsyncIterator[str]:
    """Stands in for a language model. Told to `research SECONDS`, it calls its tool."""
    last = history[-1]
    command, _, seconds = last.text.partition(" ")
    wants_tool = last.role == "user" and command == "research" and seconds.isdecimal()
    for word in (f"TOOL {seconds}" if wants_tool else f"I have read: {last.text[:200]}").split():
        await asyncio.sleep(0.05)
        yield word + " "


@chatroom.task(attempts=3, timeout=120, concurrency=20)
async def answer(task: chatroom.Task, history: list[Message]) -> str:
    # A further attempt begins the answer again, so readers drop the tokens that they have.
    task.emit({"answer": "begins"})
    text = ""
    async for token in model(history):
        task.emit({"token": token})
        text += token
    return text.strip()


@chatroom.task(attempts=2, timeout=3600)
async def research(task: chatroom.Task, seconds: int) -> str:
    for tenth in range(10):
        task.emit({"progress": 10 * tenth})
        await asyncio.sleep(seconds / 10)
    return f"{seconds} seconds of research"


@chatroom.entity
class Chat:
    messages: chatroom.Map[Message] = chatroom.Map()
    is_working: bool = False

    def say(self, ctx: Context, text: str) -> None:
        if self.is_working or len(text) > MAX_TEXT:
            raise Refused("still working: wait, or stop it" if self.is_working else "the text is too long")
        self._ask(ctx, Message("user", text))

    def stop(self, ctx: Context) -> None:
        ctx.cancel("work")

    @chatroom.query
    def history(self, ctx: Context) -> list[Message]:
        return list(self.messages.values(reverse=True, limit=CONTEXT))[::-1]

    def answered(self, ctx: Context, result: Result[str]) -> None:
        self._add(ctx, Message("assistant", result.value if result.ok else f"({result.code})"))
        self.is_working = result.ok and result.value.startswith("TOOL ")
        if self.is_working:
            ctx.start(research, name="work", then=self.researched)(min(int(result.value[5:]), 3000))

    def researched(self, ctx: Context, result: Result[str]) -> None:
        if result.ok:
            return self._ask(ctx, Message("tool", result.value))
        self._add(ctx, Message("tool", f"({result.code})"))
        self.is_working = False

    def _ask(self, ctx: Context, message: Message) -> None:
        self._add(ctx, message)
        self.is_working = True
        ctx.start(answer, name="work", then=self.answered)(self.history(ctx))

    def _add(self, ctx: Context, message: Message) -> None:
        self.messages[f"{len(self.messages):010}"] = message
        ctx.publish(message)
