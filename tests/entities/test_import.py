"""`chatroom entity import` on real servers."""

import importlib.util
import json
import random
import subprocess
import unittest
from typing import Any
from unittest.mock import ANY

from tests.entities.large_import import check_round_trip
from tests.support import ENVIRONMENT, ROOT, Servers, program
from tests.support.entities import TIMEOUT, App, until

SKIPPED, INCOMPLETE = 3, 4
END = '{"kind":"end","complete":true}'
CODE = """
import pathlib
import time

import chatroom

def double(item, version):
    return 2 * item

def to_cents(state, version):
    return {"cents": 100 * state["euros"]}

@chatroom.entity(version=2, upgrade=to_cents, index=["cents"])
class Purse:
    cents: int = 0
    notes: chatroom.Map[int] = chatroom.Map(version=2, upgrade=double)

    def read(self, ctx) -> dict[str, int]:
        return dict(self.notes.items())

    def plan(self, ctx) -> None:
        self.cents = 1
        ctx.after(86400).add(low=1, high=2)
        ctx.publish({"b": 1, "a": "é"})

    def add(self, ctx, low: int, high: int) -> None:
        self.cents += low + high

    def linger(self, ctx) -> int:
        pathlib.Path("began").touch()
        while not pathlib.Path("go").exists():
            time.sleep(0.02)
        self.cents += 1
        return self.cents
"""
CARDS = """
from typing import Optional
from pydantic import BaseModel
import chatroom

class Card(BaseModel):
    value: int
    left: int = 0
    note: Optional[str] = None

    def model_post_init(self, context):
        self.left = self.value

@chatroom.entity
class Purse:
    cards: list[Card] = []
    spare: chatroom.Map[Card] = chatroom.Map()

    def fill(self, ctx) -> None:
        cards = [Card(value=100), Card(value=100, note=None), Card(value=100)]
        for card in cards:
            card.left -= 70
        *self.cards, self.spare["a"] = cards

    def read(self, ctx) -> list[str]:
        return [f"{card.left} {'note' in card.model_fields_set}" for card in [*self.cards, self.spare["a"]]]
"""


def state(key, value, entity_type="Purse"):
    return f'{{"kind":"state","type":"{entity_type}","key":{json.dumps(key, ensure_ascii=False)},"value":{value}}}'


def item(key, name, value, version=1, map_name="notes"):
    head = f'{{"kind":"item","type":"Purse","key":{json.dumps(key, ensure_ascii=False)},"map":"{map_name}"'
    return f'{head},"item":"{name}","version":{version},"value":{value}}}'


class Case(unittest.TestCase):
    maxDiff = None

    def serve(self, *types, settings=""):
        grid = Servers(1)
        self.addCleanup(grid.close)
        tables = (f'[agent.{name}]\ntype = "entity"\nvoters = 1\nshards = 2\n{settings}\n' for name in types)
        grid.write('state = "state"', "".join(tables))
        grid.start(0, "--log", "error")
        self.grid = grid.file

    def entity(self, action, *words, data=b"", status=0):
        done = subprocess.run(
            [program(), "entity", action, "--grid", self.grid, "--timeout", f"{TIMEOUT}s", *words],
            input=data, env=ENVIRONMENT, capture_output=True, timeout=TIMEOUT, check=False)
        self.assertEqual(done.returncode, status, done.stderr)
        return done.stdout.decode(), done.stderr.decode()

    def load(self, lines, *words, status=0):
        return self.entity("import", *words, data="\n".join(lines).encode(), status=status)

    def exported(self, *words):
        lines = self.entity("export", *words)[0].split("\n")
        return sorted(line for line in lines if line.startswith(('{"kind":"state"', '{"kind":"item"')))


class WithoutWorkers(Case):
    def test_values_keep_their_text_in_any_order_and_with_any_line_ending(self):
        self.serve("Purse")
        values = ["1e999", "0.10", str(10**30 + 1), r'"\ud800\t"', '{"b":1,"a":{"c":2}}', "null",
                  '["$item_version",7,8]', '["$item_version","x",8]', "[" * 63 + "]" * 63, '"' + "[" * 99 + '"']
        lines = []
        for key, value in zip(["a", "a b", "a!", '"\\é', "-1", "\u2028", "g", "h", "i", "j"], values):
            lines += [state(key, f'{{"x":{value}}}'), item(key, "one", value), item(key, "two", value, 2, "other")]
        lines.append(item("stateless", "one", 1))
        random.Random(0).shuffle(lines)
        data = "\ufeff" + "\r\n\r\n  \n".join(lines + lines[:3])
        self.assertIn("11 added", self.entity("import", data=data.encode())[0])
        self.assertEqual(self.exported(), sorted(lines))

    def test_spaces_are_marks_only_as_workers_write_them_and_without_the_member(self):
        self.serve("Purse")
        spaced = '{"x"    :1}'
        self.load([state("old", spaced), state("null", spaced + ',"marks":null'),
                   state("member", spaced + ',"marks":{}'), state("pretty", '{ "x"    : 1 }'),
                   state("tab", '{"x"    :\t1}')])
        self.assertEqual(self.exported(), sorted([
            *(state(key, '{"x":1},"marks":{"exact":true}') for key in ("old", "null")),
            *(state(key, '{"x":1}') for key in ("member", "pretty", "tab"))]))

    def test_each_bad_line_is_named_and_nothing_is_imported(self):
        self.serve("Purse")
        bad = {
            "ann,5": "expected a JSON object",
            state("a", "{"): "invalid JSON at column",
            '{"type":"Purse"}': "`kind` is missing",
            '{"kind":"stat"}': '`kind` is "stat"',
            state(17, "{}"): "`key` is 17: expected a string",
            state("a\tb", "{}"): "without control characters",
            state("a", "[]"): "expected an object",
            state("a", '{},"key":"b"'): "`key` is repeated",
            state("a", r'{"x":1,"\u0078":2}'): "in `value`, `x` is repeated",
            state("a", '{},"version":2'): "has no field `version`",
            state("a", '{},"marks":[]'): "`marks` is []: expected an object",
            state("a", '{},"marks":{"exact":false}'): "in `marks`, `exact` is false: expected `exact`",
            state("a", '{},"marks":{"/a":{"/0":{"unset":1}}}'): "`/a/0 unset` is 1: expected a checksum",
            item("a", "b", 1, version=0): "`version` is 0",
            item("a", "b", "[" * 65 + "]" * 65): "nested more than 64 deep",
            item("a", "b", '"' + "x" * (256 << 10) + '"'): "expected at most 262144",
            "[" + "1," * (5 << 20): "more than 8388608 bytes",
            state("good", '{"x":1}'): "line 1 has another value for the same state",
        }
        data = "\n".join([state("good", "{}"), "", *bad]).encode() + b"\n\xff"
        _, errors = self.entity("import", data=data, status=1)
        for number, reason in enumerate([*bad.values(), "expected UTF-8"], 3):
            self.assertIn(reason, next(line for line in errors.splitlines() if line.startswith(f"line {number}: ")))
        self.assertIn("has 19 bad lines", errors)

        maps = [item("a", "b", 1, map_name=f"{number:03}") for number in range(257)]
        self.assertIn("line 257: its entity has more than 256 maps", self.load(maps, status=1)[1])
        _, errors = self.load([state("good", "{}"), state("a", "{}", "Purze")], status=1)
        self.assertRegex(errors, 'line 2: .*"Purze"')
        self.assertEqual(self.exported(), [])
        self.assertIn("Found no states or items", self.load([])[0])

    def test_other_data_is_overwritten_only_on_request(self):
        self.serve("Purse")
        # These take several requests.
        large = [item("large", number, f'"{number:0>50000}"') for number in range(9)]
        old = [state("small", "{}"), item("small", "a", 1), item("small", "b", 2), state("large", "{}"), *large]
        self.assertIn("2 added", self.load(old)[0])
        self.assertIn("2 unchanged", self.load(old)[0])
        for new in [state("small", "{}"), item("small", "a", 1), *large], [item("small", "c", 3), *large[1:]]:
            output, _ = self.load(new, status=SKIPPED)
            self.assertIn("Skipped Purse large", output)
            self.assertIn("2 skipped", output)
            self.assertEqual(self.exported(), sorted(old))
            self.assertIn("2 replaced", self.load([*new, END], "--overwrite")[0])
            self.assertEqual(self.exported(), sorted(new))
            old = new

    def test_an_incomplete_export_is_refused_but_a_filtered_one_is_not(self) -> None:
        self.serve("Purse")
        rows = [state("a", "{}"), item("a", "x", 1), state("b", '{"x":"é"}')]
        end = '{"kind":"end","complete":true,"lines":3}'
        self.assertIn("lacks some shards", self.load([*rows, end.replace("true", "false")], status=1)[1])
        last = rows[-1].encode()
        for length in range(1, len(last), 7):
            _, errors = self.entity("import", data=f"{rows[0]}\n".encode() + last[:length], status=1)
            self.assertIn("ends in the middle of line 2", errors)
        self.assertEqual(self.exported(), [])
        output, errors = self.load([*rows[:2], end])
        self.assertIn("1 added", output)
        self.assertIn("has 2 lines, but its `end` line counts 3", errors)
        self.assertIn("1 added", self.load([*rows, end, *rows, end])[0])

    def test_an_export_that_was_killed_is_refused(self) -> None:
        self.serve("Purse")
        # The export can't finish, since a pipe holds far less. It writes these lines one at a time.
        self.load([state(str(number), f'{{"x":"{number:0>10000}"}}') for number in range(200)])
        command = [program(), "entity", "export", "--grid", self.grid]
        with subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.PIPE) as export:
            assert export.stdout
            data = export.stdout.readline()
            export.kill()
            data += export.stdout.read()
        self.assertIn("ends in the middle of line", self.entity("import", data=data, status=1)[1])

    def test_only_a_complete_input_deletes_anything(self) -> None:
        self.serve("Purse")
        rows = [state("a", "{}"), item("a", "x", 1), item("a", "y", 1), item("a", "x", 1, map_name="other"),
                state("a b", "{}"), item("a b", "x", 1), state("c", "{}")]
        self.load(rows)
        counted = f'{{"kind":"end","complete":true,"lines":{len(rows)}}}'
        ends = [[], [counted], ['{"kind":"end","complete":true,"lines":0}']]
        for lost in range(len(rows) - 1):
            cut = [*rows[:lost], *rows[lost + 1:-1], state("c", '{"new":1}')]
            _, errors = self.load([*cut, *ends[lost % len(ends)]], "--overwrite", status=1)
            self.assertIn("--overwrite would delete", errors)
        self.assertEqual(self.exported(), sorted(rows))

        edited = [state("a b", "{}"), item("a b", "x", 2), item("a b", "z", 2)]
        self.assertIn("1 replaced", self.load(edited, "--overwrite")[0])
        self.assertIn("1 replaced", self.load([*rows, counted], "--overwrite")[0])
        self.assertEqual(self.exported(), sorted(rows))

    def test_what_cannot_be_imported_is_dropped_only_on_request(self) -> None:
        self.serve("Purse")
        old = '{"kind":"end","complete":true,"date":"2027-01-05T11:25:13.749Z"}'
        end = old.replace("}", ',"format":2}')
        for kind in "event", "call", "timer", "send", "task", "ask", "deferred", "dead_letter":
            for key, ending in ("a", [old]), ("stateless", [end]), ("stateless", [END]), ("stateless", []):
                lines = [state("a", "{}"), json.dumps({"kind": kind, "type": "Purse", "key": key}), *ending]
                self.assertIn("--drop-pending", self.load(lines, status=1)[1])
        self.assertEqual(self.exported(), [])
        self.assertIn("1 added", self.load(lines, "--drop-pending")[0])

        timer = '{"kind":"timer","type":"Purse","key":"stateless","handler":"expire"}'
        output, errors = self.load([state("z", "{}"), timer, old])
        self.assertIn("Purse stateless: timer expire\nwarning: ", errors)
        self.assertIn("Not imported: timer (1 line)", output)

    def test_a_full_shard_stops_the_import_until_it_has_room(self):
        self.serve("Purse", settings='attrs = { quota = "10KiB" }')
        lines = [state(str(number), f'{{"x":"{number:0>1000}"}}') for number in range(50)]
        self.assertIn("attrs.quota", self.load(lines, status=INCOMPLETE)[1])
        self.grid.write_text(self.grid.read_text().replace("10KiB", "1MiB"))
        subprocess.run([program(), "grid", "apply", self.grid], env=ENVIRONMENT, capture_output=True, check=True)
        self.assertIn("0 skipped", self.load(lines)[0])
        self.assertEqual(self.exported(), sorted(lines))

    def test_the_backup_of_an_earlier_release_loses_only_the_lines_that_are_listed(self):
        backup = ROOT / "tests/released/b91f4b6/run-backup/harbour.backup"
        command = [program(), "entity", "export", "--from", backup]
        text = subprocess.run(command, env=ENVIRONMENT, capture_output=True, check=True).stdout.decode()
        lines = [json.loads(line) for line in text.split("\n")[:-2]]
        self.serve(*{line["type"] for line in lines})
        _, refusal = self.entity("import", "-", data=text.encode(), status=1)
        self.assertEqual(self.exported(), [])
        output, _ = self.entity("import", "--drop-pending", "-", data=text.encode())
        kinds = [line["kind"] for line in lines]
        for kind in set(kinds) - {"state", "item"}:
            self.assertIn(f"{kind} ({kinds.count(kind)} line", output)
            self.assertIn(f"{kind} ({kinds.count(kind)} line", refusal)
        self.assertEqual(self.exported(), self.exported("--from", backup))


class WithWorkers(Case):
    def setUp(self):
        self.app = App(self, CODE)
        self.grid = self.app.grid

    def test_old_versions_are_upgraded_and_indexed(self):
        self.load([state("old", '{"euros":5}'), state("new", '{"cents":500,"$version":2}'),
                   item("old", "a", 1), item("old", "b", 1, version=2)])
        self.assertEqual(self.entity("find", "Purse", "cents=500")[0].split(), ["new", "old"])
        self.assertEqual(json.loads(self.entity("call", "Purse", "old", "read")[0]), {"a": 2, "b": 1})
        self.load([state("new", '{"euros":7}')], "--overwrite")
        self.assertEqual(self.entity("find", "Purse", "cents=500")[0].split(), ["old"])
        self.assertEqual(self.entity("find", "Purse", "cents=700")[0].split(), ["new"])

    def test_work_that_the_grid_has_is_not_lost(self) -> None:
        self.entity("call", "Purse", "a", "plan")

        def export() -> dict[str, dict[str, Any]]:
            return {row["kind"]: row for row in map(json.loads, self.entity("export")[0].splitlines())}

        rows = export()
        self.assertEqual(set(rows), {"state", "timer", "event", "end"})
        rows["state"]["value"]["cents"] = 7
        rows["timer"]["due_in_ms"] += 5_000
        lines = [json.dumps(row, sort_keys=True) for row in rows.values()]
        self.assertEqual(self.load(lines, "--overwrite")[0], "Entities: 0 added, 1 replaced, 0 unchanged, 0 skipped.\n")
        after = export()
        self.assertEqual(after["state"], rows["state"])
        self.assertEqual(after["event"], rows["event"])
        self.assertEqual(after["timer"], {**rows["timer"], "due_in_ms": ANY})

        for change in {}, {"key": "b"}, {"name": "other"}, {"handler": "read"}, {"arguments": {"low": 1, "high": 3}}:
            # One stored timer can't stand for two lines.
            timers = [{**rows["timer"], **change}] * (1 if change else 2)
            _, errors = self.load(map(json.dumps, [rows["state"], rows["event"], *timers]), "--overwrite", status=1)
            self.assertIn("would be lost: timer (1 line)\n", errors)

    def test_a_running_call_runs_again_on_the_imported_state(self):
        call = self.entity("call", "--no-wait", "Purse", "a", "linger")[0].strip()
        until((self.app.folder / "began").exists, "the handler runs")
        self.load([state("a", '{"cents":10,"$version":2}')])
        (self.app.folder / "go").touch()
        self.assertEqual(self.entity("result", "Purse", "a", call)[0], "11\n")


@unittest.skipUnless(importlib.util.find_spec("pydantic"), "pydantic is not installed")
class ThroughTools(Case):
    def test_equal_json_gives_an_equal_state(self):
        app = App(self, CARDS)
        self.grid = app.grid
        self.entity("call", "Purse", "ann", "fill")
        rows = [json.loads(line) for line in self.exported()]
        self.assertIn("1 unchanged", self.load(map(json.dumps, rows))[0])
        for number, colon in enumerate([":", " : ", " :"]):
            key = f"copy{number}"
            self.load(json.dumps({**row, "key": key}, sort_keys=True, separators=(",", colon)) for row in rows)
            read = json.loads(self.entity("call", "Purse", key, "read")[0])
            self.assertEqual(read, ["30 False", "30 True", "30 False"], colon)

        next(row for row in rows if row["kind"] == "item")["value"]["note"] = "edited"
        self.load(map(json.dumps, rows), "--overwrite")
        self.assertEqual(json.loads(self.entity("call", "Purse", "ann", "read")[0]), ["30 False", "30 True", "30 True"])


class RoundTrip(unittest.TestCase):
    def test_an_export_comes_back_through_a_crash(self):
        check_round_trip(3_000)
