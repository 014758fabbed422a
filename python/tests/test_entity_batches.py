"""Batches, compared with the same calls one by one. cli/entity/tests/cases.txt has the rules for stopping."""

import random
import unittest

from puppet import Puppet, compact

import chatroom
from chatroom._entities import batch, protocol
from chatroom._entities.definition import type_of
from chatroom._entities.host import Code, Host
from chatroom._entities.memory.entity import Entity
from chatroom._entities.task import start


@chatroom.entity
class Noisy:
    def run(self, ctx, steps: str): ...


class Server(Host):
    """Has one entity, and ends a page after two items."""

    def __init__(self):
        super().__init__(Code({"Puppet": type_of(Puppet), "Noisy": type_of(Noisy)}, {}, None))
        self.entity = Entity()
        self.reads = 0

    def report(self, task, error): ...

    def emit(self, task, event): ...

    def read(self, task, request):
        self.reads += 1
        return ["ok", *self.entity.read([*request[:-1], str(min(2, int(request[-1])))])]

    def task(self, calls, kind="Puppet"):
        (first, arguments), *rest = ((f"call-{number}", compact({"steps": steps})) for number, steps in calls)
        line = f"task|1|{kind}|ann|{first}|5|0|client|run|{arguments}|{self.entity.state}|||||7"
        line += "".join(f"|then|{call}|5|client|run|{arguments}|||||7" for call, arguments in rest)
        return protocol.parse_task(line.replace("|", "\t"))

    def run(self, calls, seconds=None):
        """Hands out calls as one task, commits the answer, and returns the effects of each call in it."""
        task = self.task(calls)
        answer = batch.run(self, task, start, seconds) if batch.is_batch(self, task) else start(self, task)
        first, *rest = protocol.effects_text(answer).split("\tthen\t")
        results = [first]
        for (number, _), text in zip(calls[1:], rest):
            call, effects = text.split("\t", 1)
            assert call == f"call-{number}"
            results.append(effects)
        for effect in protocol.parse_effects("\t".join(results)):
            self.commit(effect)
        return results

    def commit(self, effect):
        entity = self.entity
        if isinstance(effect, protocol.State):
            entity.state = effect.state
        elif isinstance(effect, protocol.Put):
            entity.maps[effect.map].put(effect.key, effect.value)
        elif isinstance(effect, protocol.Remove):
            entity.maps[effect.map].remove(effect.key)
        elif isinstance(effect, protocol.Event):
            entity.events.publish([effect.event])
        elif isinstance(effect, (protocol.Clear, protocol.Delete)):
            entity.maps.clear()
            entity.state = entity.state if isinstance(effect, protocol.Clear) else ""


def random_call(rng):
    def key():
        return rng.choice("abcdefghijkl")

    changes = {f"put {key()} {rng.randrange(9)}": 30, f"remove {key()}": 15, f"set {rng.randrange(3)}": 5}
    changes.update({"clear": 1, "publish 1": 2, "delete": 0.3})
    span = f"{rng.choice([key(), '-'])} {rng.choice([key(), '-'])} {rng.choice(['asc', 'desc'])} {rng.choice('-135')}"
    ends = {f"items {span}": 10, f"item {key()}": 5, "count": 5, "get": 3, "last 3": 1, "fail": 1, "refuse no": 1}
    steps = rng.choices(list(changes), list(changes.values()), k=rng.randrange(4))
    return "; ".join([*steps, *rng.choices(list(ends), list(ends.values()))])


class Batches(unittest.TestCase):
    def test_random_calls_have_the_same_effects_as_one_by_one(self):
        tasks = 0
        for seed in range(40):
            rng = random.Random(seed)
            calls = [(number, random_call(rng)) for number in range(100)]
            single, batched, found = Server(), Server(), []
            while rest := calls[len(found) :]:
                found += batched.run(rest[: rng.randint(1, 20)])
                tasks += 1
            for call, effects in zip(calls, found):
                self.assertEqual([effects], single.run([call]), (seed, call))
        self.assertLess(tasks, 40 * 100 / 5)

    def test_an_item_is_read_once_for_all_calls(self):
        server = Server()
        self.assertEqual(len(server.run(list(enumerate(["item a", "item a", "put a 1", "item a"])))), 4)
        self.assertEqual(server.reads, 1)

    def test_a_count_waits_for_the_commit_of_many_items_that_nobody_has_read(self):
        server = Server()
        server.run([(0, "put a 1")])
        calls = list(enumerate([*(f"put {key} 1" for key in range(17)), "count"]))
        self.assertEqual(len(server.run(calls)), 17)
        self.assertEqual(server.reads, 1)

    def test_no_call_begins_after_the_time(self):
        self.assertEqual(len(Server().run(list(enumerate(["get", "get"])), seconds=0)), 1)

    def test_a_type_that_may_do_io_has_no_batches(self):
        server, calls = Server(), list(enumerate(["get", "get"]))
        self.assertEqual([batch.is_batch(server, server.task(calls, kind)) for kind in ("Puppet", "Noisy", "None")],
                         [True, False, False])

    def test_empty_fields_at_the_end_may_be_left_out(self):
        line = "task|1|T|ann|a|5|0|client|run|{}||||||7|then|b|6|timer|tick".replace("|", "\t")
        task = protocol.parse_task(line)
        (fields,) = protocol.further_calls(task)
        expected = protocol.Task("1", "T", "ann", "b", "6", "0", "timer", "tick", "", "{}")
        self.assertEqual(protocol.further_task(task, "{}", fields), expected)
