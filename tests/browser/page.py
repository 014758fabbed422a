"""Uses the simulator's diagrams as a reader would: `page.py PAGES [SHOTS]`."""

import json
import pathlib
import re
import sys
import unittest

from driver import Browser

PAGES = pathlib.Path(sys.argv[1]).resolve()
SHOTS = pathlib.Path(sys.argv[2]).resolve() if len(sys.argv) > 2 else None
# The time limit until a page with 100,000 events can be used, in ms. It needs about a tenth.
LOAD_LIMIT = 20000

# The brightness of the canvas's corner, and the number of colours on the canvas.
COLOURS = """
const view = document.getElementById("view");
const points = view.getContext("2d").getImageData(0, 0, view.width, view.height).data;
const found = new Set();
for (let at = 0; at < points.length; at += 4) found.add(points[at] << 16 | points[at + 1] << 8 | points[at + 2]);
return [points[0] + points[1] + points[2], found.size];
"""


# The time from a key press until its effect is drawn, in ms.
FRAME = """
const done = arguments[0], begin = performance.now();
document.body.dispatchEvent(new KeyboardEvent("keydown", { key: "%s", bubbles: true }));
requestAnimationFrame(() => requestAnimationFrame(() => done(performance.now() - begin)));
"""


# The texts that the next frame draws on the canvas, each with its height.
TEXTS = """
const done = arguments[0], pen = document.getElementById("view").getContext("2d"), texts = [];
pen.fillText = (text, x, y) => texts.push([text, y]);
document.getElementById("stage").dispatchEvent(new WheelEvent("wheel"));
requestAnimationFrame(() => requestAnimationFrame(() => { delete pen.fillText; done(texts); }));
"""


def recording(name):
    page = (PAGES / name).read_text(encoding="utf-8")
    return json.loads(re.search(r'id="recording">(.*?)</script>', page, re.DOTALL).group(1))


def groups(data):
    """Returns the number of events of each kind."""
    counts = {}
    for kind in data["kind"]:
        word = data["words"][kind]
        counts[word] = counts.get(word, 0) + 1
    return counts


class Diagram(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.browser = cls.enterClassContext(Browser()) if hasattr(cls, "enterClassContext") else Browser().__enter__()
        if not hasattr(cls, "enterClassContext"):
            cls.addClassCleanup(cls.browser.__exit__)

    def show(self, name, scheme="light", is_whole=True):
        self.browser.open("about:blank")
        self.browser.set_color_scheme(scheme)
        self.browser.console_errors()
        file, mark, event = name.partition("#")
        self.browser.open((PAGES / file).as_uri() + mark + event)
        if file.endswith(".html"):
            self.browser.until("return document.body.dataset.ready || document.body.dataset.error", "the page is ready")
            if is_whole and not self.browser.run("return document.getElementById('whole').checked"):
                self.browser.press("w")

    def screenshot(self, name):
        if SHOTS:
            SHOTS.mkdir(parents=True, exist_ok=True)
            # Two frames, so that the last change is drawn.
            self.browser.call("POST", "/execute/async", {"args": [], "script":
                "const done = arguments[0]; requestAnimationFrame(() => requestAnimationFrame(() => done(1)));"})
            self.browser.screenshot(SHOTS / (name + ".png"))

    def text_of(self, id):
        return self.browser.run("return document.getElementById('%s').textContent" % id)

    def picked(self):
        found = re.match(r"event (\d+) selected", self.text_of("status"))
        return int(found.group(1)) if found else None

    def shown(self):
        return int(re.search(r"(\d+) of \d+ events shown", self.text_of("status")).group(1))

    def search(self, words):
        """Searches, and waits until the search is complete."""
        self.browser.type("#search", words)
        self.browser.until("return document.getElementById('matches').dataset.of === %s" % json.dumps(words), "the search")
        self.assertGreater(int(self.text_of("matches").split()[0]), 0)

    def check_page(self):
        self.assertEqual(self.browser.console_errors(), [], "the browser reported errors")
        self.assertIsNone(self.browser.run("return document.body.dataset.error || null"))
        self.assertEqual(self.browser.run("return performance.getEntriesByType('resource').length"), 0,
                         "the page fetched something")

    def test_keys_navigate_between_events(self):
        data = recording("small.html")
        events = data["violation"]["events"]
        self.show("small.html")
        self.assertEqual(self.picked(), events[-1])
        self.assertIn(data["violation"]["text"], self.text_of("alarm"))
        self.assertEqual(self.browser.run("return document.querySelectorAll('#alarm b').length"), 0)
        self.screenshot("small-light")
        self.browser.press("j")
        self.assertEqual(self.picked(), events[-1] + 1)
        self.browser.press("down", "down", "k")
        self.assertEqual(self.picked(), events[-1] + 2)
        self.browser.press("g")
        self.assertEqual(self.picked(), 0)
        self.browser.press("v")
        self.assertEqual(self.picked(), events[0])
        self.browser.press("V")
        self.assertEqual(self.picked(), events[-1])
        self.browser.press("G")
        self.assertEqual(self.picked(), len(data["at"]) - 1)
        self.browser.press("J")
        self.assertEqual(self.picked(), len(data["at"]) - 1, "there is no event after the last")
        self.browser.click("#culprits button")
        self.assertEqual(self.picked(), events[0])
        self.assertIn("violates the property", self.text_of("live"))
        self.check_page()

    def test_a_failure_opens_on_its_report_with_all_marks_in_view(self):
        for name in ("chat", "store", "paxos", "raft"):
            data = recording(name + ".html")
            self.show(name + ".html", is_whole=False)
            self.screenshot("failure-" + name)
            self.assertEqual(self.shown(), len({*data["violation"]["story"], *data["violation"]["events"]}))
            height = self.browser.run("return document.getElementById('view').clientHeight")
            drawn = self.browser.call("POST", "/execute/async", {"script": TEXTS, "args": []})
            in_view = [text for text, y in drawn if 0 < y < height]
            for mark in data["violation"]["events"]:
                text = data["words"][data["text"][mark]]
                self.assertTrue(any(text.startswith(each.rstrip("…")) for each in in_view if len(each) > 2), text)
            self.assertTrue(set(data["names"]) & set(in_view) - {""}, "no arrow has a name")
            story = self.shown()
            self.browser.click("label:has(#whole)")
            self.assertGreater(self.shown(), story)
            self.check_page()

    def test_marked_rows_keep_their_texts_however_close_they_are(self):
        self.browser.call("POST", "/window/rect", {"width": 1280, "height": 800})
        self.addCleanup(self.browser.call, "POST", "/window/rect", {"width": 1440, "height": 900})
        for name in ("chat", "store", "paxos", "raft"):
            data = recording(name + ".html")
            self.show(name + ".html", is_whole=False)
            for view in ("report", "whole"):
                self.screenshot("laptop-%s-%s" % (name, view))
                drawn = self.browser.call("POST", "/execute/async", {"script": TEXTS, "args": []})
                for mark in data["violation"]["events"]:
                    text = data["words"][data["text"][mark]]
                    self.assertTrue(any(text.startswith(each.rstrip("…")) for each, _ in drawn if len(each) > 2), text)
                heights = sorted(y for each, y in drawn if each.partition(".")[0] in data["lanes"])
                self.assertGreater(min(below - above for above, below in zip(heights, heights[1:])), 13, (name, view))
                self.browser.press("w", "0")

    def test_a_run_without_logs_gives_their_room_to_the_texts(self):
        data = recording("raft.html")
        self.assertEqual(data["log"], [])
        self.show("raft.html", is_whole=False)
        self.assertEqual(self.browser.run("return document.getElementById('logs').offsetHeight"), 0)
        drawn = self.browser.call("POST", "/execute/async", {"script": TEXTS, "args": []})
        self.assertEqual([text for text, _ in drawn if text.endswith("…") and len(text) < 36], [])

    def test_operations_run_from_a_request_to_its_reply(self):
        data = recording("store.html")
        operations = list(zip(data["operations"][::2], data["operations"][1::2]))
        self.assertIn(data["violation"]["events"][-1], [reply for _, reply in operations])
        for request, reply in operations:
            self.assertEqual(data["words"][data["kind"][request]], "sent")
            self.assertTrue(reply < 0 or data["lane"][reply] == data["lane"][request])

    def test_states_follow_the_selected_event(self):
        self.show("raft.html")
        self.assertIn("leader in term", self.text_of("states"))
        self.browser.press("g")
        self.assertNotIn("leader", self.text_of("states"))
        self.check_page()

    def test_keys_follow_arrows_in_both_directions(self):
        data = recording("small.html")
        arrows = [data["arrows"][at:at + 5] for at in range(0, len(data["arrows"]), 5)]
        # A message that was read in one piece.
        senders, readers = [a[1] for a in arrows], [a[2] for a in arrows]
        at, reader = next((a[1], a[2]) for a in arrows if a[0] == 0 and senders.count(a[1]) == 1 and readers.count(a[2]) == 1)
        self.show("small.html#%d" % reader)
        self.assertEqual(self.picked(), reader)
        self.browser.press("c")
        self.assertEqual(self.picked(), at)
        self.browser.press("e")
        self.assertEqual(self.picked(), reader)
        self.assertIn("vector clock", self.text_of("event"))
        self.browser.press("x")
        self.assertTrue(self.browser.run("return document.getElementById('cone').checked"))
        self.screenshot("small-cone")
        self.check_page()

    def test_filters_hide_events(self):
        data, counts = recording("small.html"), groups(recording("small.html"))
        everything = len(data["at"])
        self.show("small.html")
        if self.shown() < everything:
            self.browser.click("#groups label:nth-child(7)")
        self.assertEqual(self.shown(), everything)
        beats = sum(re.fullmatch(r"(ping \d+\\n)+", data["words"][text]) is not None for text in data["text"])
        self.assertGreater(beats, 0)
        self.browser.click("#groups label:last-child")
        self.assertEqual(self.shown(), everything - beats, "heartbeats are hidden")
        self.browser.click("#groups label:last-child")
        self.browser.click("#groups label:nth-child(4)")
        left = everything - counts["sent"] - counts["received"] + beats
        self.assertEqual(self.shown(), left)
        self.browser.click("#groups label:nth-child(4)")
        self.assertEqual(self.shown(), everything)
        self.browser.click("#lanes-menu summary")
        self.browser.click("#lanes label:nth-child(3)")
        self.assertEqual(self.shown(), everything - data["lane"].count(1))
        self.browser.click("#lanes label:nth-child(3)")
        self.browser.click("h1")
        self.search("farewell -sent")
        found = int(self.text_of("matches").split()[0])
        words = [w.lower() for w in data["words"]]
        hits = sum("farewell" in words[t] and words[k] != "sent" and "sent" not in words[t]
                   for t, k in zip(data["text"], data["kind"]))
        self.assertEqual(found, hits)
        self.assertEqual(self.shown(), everything)
        self.browser.click("label:has(#only)")
        self.assertEqual(self.shown(), found)
        self.browser.click("#match-next")
        self.assertIn("farewell", self.text_of("event"))
        self.screenshot("small-only")
        self.check_page()

    def test_hidden_lanes_and_failed_dials_can_be_shown(self):
        self.show("wide.html")
        wide = recording("wide.html")
        failed = sum(wide["words"][k] == "dial-failed" for k in wide["kind"])
        self.assertGreater(failed, 0)
        hidden = len(wide["at"]) - self.shown()
        self.assertGreaterEqual(hidden, 2 * failed, "dials, and what became of them")
        self.browser.click("#groups label:nth-child(7)")
        self.assertEqual(self.shown(), len(wide["at"]))
        heads = "return [...document.querySelectorAll('#heads span')].map((head) => head.textContent)"
        self.assertNotIn("server19", self.browser.run(heads), "it never starts")
        self.browser.click("#lanes-menu summary")
        self.assertIn("server19", self.text_of("lanes"))
        # There are more lanes than fit: the texts stay in place while the lanes scroll.
        words = "return [...document.querySelectorAll('#heads span')].pop().getBoundingClientRect()"
        place = self.browser.run(words)
        self.assertLess(place["right"], self.browser.run("return document.getElementById('view').clientWidth"))
        self.assertNotIn("s18", self.browser.run(heads))
        self.browser.press("G", "J")
        self.browser.run("document.getElementById('stage').dispatchEvent(new WheelEvent('wheel', { deltaX: 5000 }))")
        self.browser.until(heads + ".includes('s18')", "the last lane comes in sight")
        self.assertEqual(self.browser.run(words)["left"], place["left"])
        self.screenshot("wide")
        self.browser.call("POST", "/window/rect", {"width": 390, "height": 844})
        try:
            self.show("wide.html")
            self.assertLessEqual(self.browser.run("return document.documentElement.scrollWidth - innerWidth"), 0)
            place = self.browser.run(words)
            self.assertGreater(self.browser.run("return document.getElementById('view').clientWidth") - place["left"], 120)
            self.screenshot("wide-phone")
            self.show("small.html", "dark")
            self.screenshot("small-phone-dark")
        finally:
            self.browser.call("POST", "/window/rect", {"width": 1440, "height": 900})
        self.check_page()

    def test_logs_of_involved_servers_come_first(self):
        data = recording("small.html")
        self.show("small.html")
        self.browser.press("g")
        first = self.browser.run("return document.querySelector('#logs h3').textContent")
        blamed = {data["lanes"][data["lane"][i]] for i in data["violation"]["events"]}
        self.assertIn(first.split(" ")[0], blamed)

    def test_a_jump_to_a_hidden_event_shows_it(self):
        self.show("small.html")
        self.browser.run("for (const box of document.querySelectorAll('#groups :checked')) box.click()")
        self.assertEqual(self.shown(), 0)
        self.browser.click("#culprits button")
        self.assertEqual(self.picked(), recording("small.html")["violation"]["events"][0])
        self.assertGreater(self.shown(), 0)
        self.check_page()

    def test_markup_in_texts_is_escaped(self):
        self.show("small.html")
        self.assertEqual(self.browser.run("return document.title"), "A small run")
        self.search("</script>")
        self.browser.click("#match-next")
        self.assertIn("</script><script>", self.text_of("event"))
        self.assertEqual(self.browser.run("return document.querySelectorAll('script').length"), 2)
        self.check_page()

    def test_logs_show_the_state_at_the_selected_event(self):
        data = recording("small.html")
        at, entry = data["log"][len(data["log"]) // 2]
        self.show("small.html#%d" % at)
        self.assertEqual(self.browser.run("return document.querySelector('#logs .now').textContent"), entry)
        self.browser.press("g")
        self.assertEqual(self.browser.run("return document.querySelectorAll('#logs li').length"), 0)
        self.check_page()

    def test_zoom_time_scale_and_help(self):
        self.show("small.html")
        before = self.browser.run(COLOURS)[1]
        self.assertGreater(before, 50, "the canvas is as good as empty")
        self.browser.press("+", "+", "-", "0")
        self.screenshot("small-fit")
        self.browser.press("t")
        self.assertTrue(self.browser.run("return document.getElementById('by-time').checked"))
        self.screenshot("small-time")
        self.browser.press("0", "+", "+", "t")
        self.browser.press("?")
        self.assertTrue(self.browser.run("return document.getElementById('help').open"))
        self.screenshot("small-help")
        self.browser.press("escape")
        self.assertFalse(self.browser.run("return document.getElementById('help').open"))
        self.browser.click_at("#map", 0, -200)
        self.browser.click_at("#view", 0, 0)
        self.assertNotEqual(self.picked(), recording("small.html")["violation"]["events"][-1])
        self.check_page()

    def test_dark_mode(self):
        self.show("small.html", "light")
        light = self.browser.run(COLOURS)[0]
        self.browser.set_color_scheme("dark")
        self.browser.until(COLOURS.replace("found.size];", "found.size][0] < 200;"), "the canvas is dark")
        self.assertGreater(light, 600)
        self.screenshot("small-dark")
        self.check_page()

    def test_100000_events_load_quickly(self):
        data = recording("large.html")
        self.assertGreaterEqual(len(data["at"]), 100000)
        self.show("large.html", "dark")
        ready = int(self.browser.run("return document.body.dataset.ready"))
        print("\n%d events: usable after %d ms" % (len(data["at"]), ready))
        self.assertLess(ready, LOAD_LIMIT)
        self.browser.press("G", "k")
        self.assertEqual(self.picked(), len(data["at"]) - 2)
        self.browser.press("g", "j")
        self.assertEqual(self.picked(), 1)
        for key, what in (("0", "all of it drawn"), ("j", "a step")):
            took = self.browser.call("POST", "/execute/async", {"script": FRAME % key, "args": []})
            print("%s after %d ms" % (what, took))
            self.assertLess(took, LOAD_LIMIT)
        self.browser.press("0")
        self.screenshot("large-fit")
        self.browser.press("t")
        self.screenshot("large-time-near")
        self.browser.press("0")
        self.screenshot("large-time")
        self.browser.press("t")
        self.search("delivered text")
        self.browser.click("label:has(#only)")
        self.browser.click("#fit")
        self.screenshot("large-only")
        self.browser.click("#groups label:nth-child(6)")
        self.assertEqual(self.shown(), 0)
        self.browser.click("#groups label:nth-child(6)")
        self.assertGreater(self.shown(), 1000)
        self.check_page()

    def test_svg_is_well_formed_and_has_a_dark_mode(self):
        for name, rows in (("small.svg", None), ("large.svg", 2000)):
            self.show(name)
            self.assertEqual(self.browser.run("return document.documentElement.nodeName"), "svg")
            self.assertEqual(self.browser.run("return document.querySelectorAll('parsererror, script').length"), 0)
            words = self.browser.run("return document.querySelectorAll('text.words').length")
            if rows:
                self.assertEqual(words, rows)
            fill = "return getComputedStyle(document.querySelector('.page')).fill"
            light = self.browser.run(fill)
            self.screenshot(name.replace(".", "-"))
            self.browser.set_color_scheme("dark")
            self.assertNotEqual(self.browser.run(fill), light)
            self.screenshot(name.replace(".", "-") + "-dark")
            self.assertEqual(self.browser.console_errors(), [])


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1], verbosity=2)
