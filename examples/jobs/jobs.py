"""A queue that converts three files at a time, and a report every day at 09:00: `chatroom run jobs.py`."""

import chatroom


@chatroom.task(attempts=5, timeout=600, concurrency=3)
def convert(task: chatroom.Task, file: str) -> None:
    print("converting", file)


@chatroom.entity
class Queue:
    done: int = 0

    def push(self, ctx: chatroom.Context, file: str) -> None:
        ctx.start(convert, then=self.converted)(file)
        ctx.every("0 9 * * *", zone="Europe/Berlin").report()

    def converted(self, ctx: chatroom.Context, result: chatroom.Result[None]) -> None:
        self.done += result.ok

    @chatroom.internal
    def report(self, ctx: chatroom.Context) -> None:
        ctx.publish({"date": ctx.date, "converted": self.done})
