"""`chatroom test` runs types without I/O in batches, and checks that declaration."""

import itertools
import re

from test_declarations import Project
from tests.support import program

# Each call changes the state, a map and the events, which the later calls of its batch must all see.
LEDGER = """
import chatroom
from chatroom import testing

@chatroom.task
def audit(task: chatroom.Task, number: int) -> int:
    task.emit({"audits": number})
    return number

@chatroom.entity(io=False)
class Ledger:
    count: int = 0
    entries: chatroom.Map[int] = chatroom.Map()

    def add(self, ctx) -> int:
        assert len(self.entries) == self.count
        self.count += 1
        self.entries[ctx.id] = self.count
        ctx.publish(self.count)
        return self.count

    def add_later(self, ctx) -> int:
        ctx.start(audit, then=self.audited, context={"caller": ctx.defer()})(self.add(ctx))
        return chatroom.LATER

    def audited(self, ctx, result: chatroom.Result[int], caller: str) -> None:
        ctx.reply(caller, 0)

    def spread(self, ctx) -> None:
        for _ in range(3):
            ctx.send(Ledger, "main").add()
        ctx.after(0, name="later").add()

    def halt(self, ctx) -> None:
        ctx.cancel("later")
        if self.count % 2:
            raise chatroom.Refused("odd")

    @chatroom.query
    def size(self, ctx) -> int:
        assert len(self.entries) == self.count
        return self.count

@testing.workload
def calls(client):
    ledger = client.get(Ledger, "main")
    ledger.add(), ledger.add_later(), ledger.spread(), ledger.halt(), ledger.size()

@testing.invariant(Ledger)
def has_each_entry(ledger):
    assert sorted(ledger.entries.values()) == list(range(1, ledger.count + 1))

@testing.at_rest
def each_call_counts_once(world):
    numbers = [call.value for call in world.calls(Ledger, "add") if call.ok]
    assert len(set(numbers)) == len(numbers)
    published = []
    for event in world.events(Ledger, "main"):
        if isinstance(event, dict):
            assert event["audits"] in published
        else:
            published.append(event)
    assert published == list(range(1, world.states(Ledger)["main"].count + 1))
"""
# Its invariant fails once a call has run before the previous one was checked.
WITNESS = """
import chatroom
from chatroom import testing

SEEN = set()

@chatroom.entity(io=False)
class Counter:
    count: int = 0

    def add(self, ctx) -> None:
        self.count += 1
        SEEN.add(self.count)

    def fill(self, ctx) -> None:
        for _ in range(3):
            ctx.send(Counter, "main").add()

@testing.mock("random.getstate", fails=False)
class Reset:
    def __init__(self):
        SEEN.clear()

@testing.workload
def calls(client):
    client.get(Counter, "main").fill()

@testing.invariant(Counter)
def runs_alone(counter):
    assert max(SEEN, default=0) <= counter.count
"""
READER = """
import chatroom

@chatroom.entity(io=False)
class Counter:
    count: int = 0

    def add(self, ctx) -> None:
        self.count += 1
        if self.count == 2:
            open(__file__).close()
"""


def story(said):
    """Returns the lines of a report that tell of runs, without their times."""
    return [" ".join(line.split()) for line in re.findall(r"^ +\d+\.\d+s  (.*)", said, re.MULTILINE)]


class Batches(Project):
    def test_each_call_sees_what_the_earlier_ones_have_left(self):
        said = self.run_in({"app.py": LEDGER}, program(), "test", "app.py", "--seeds", "6", status=0)
        self.assertIn("2 invariants evaluated", said)
        self.assertNotIn("warning", said)

    def test_a_deploy_may_change_the_declaration(self):
        files = {"pure.py": LEDGER, "plain.py": LEDGER.replace("io=False", "io=True")}
        for new, old in itertools.permutations(files):
            with self.subTest(new):
                said = self.run_in(files, program(), "test", new, "--old", old, "--rollback", "--seeds", "3", status=0)
                self.assertNotIn("the old code", said.partition("warning: ")[2])

    def test_only_a_type_without_io_runs_ahead_of_the_log(self):
        self.simulate({"app.py": WITNESS.replace("io=False", "io=True")}, status=0)
        said = self.simulate({"app.py": WITNESS}, status=1)
        self.assertIn("violates runs_alone", said)
        self.assertEqual(story(said)[-1], 'send Counter("main").add() -> state {"count":3}')

    def test_io_is_a_violation_with_a_shrunk_story(self):
        said = self.simulate({"app.py": READER}, status=1)
        self.assertRegex(" ".join(said.split()), r"violates no-io: Counter\(.*\).add opens the file .*app.py:11")
        self.assertEqual([line.split(" -> ")[1] for line in story(said)], ['state {"count":1}', 'state {"count":2}'])
