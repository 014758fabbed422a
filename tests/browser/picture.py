"""Makes the manual's animated picture of `chatroom up`: `picture.py BINARY docs/images/up.webp`.

Needs img2webp (Debian's package webp)."""

import datetime
import pathlib
import re
import subprocess
import sys
import tempfile
import time

TARGET = sys.argv[2]
sys.argv = sys.argv[:2]

from driver import Browser  # noqa: E402
from up import Grid, ask  # noqa: E402

# Groups of actions, each with the number of frames that follow it. `0 ann: hello` is what ann says on server 0.
SCRIPT = [
    (["0 ann: hello, all"], 4), (["3 bob: hi ann", "1 cleo: who leads here?"], 5), (["4 dan: nobody does"], 4),
    (["cut 0 1"], 3), (["0 ann: cleo, can you hear me?"], 8), (["stop 3"], 3), (["2 eve: bob is quiet"], 8), (["kill 4"], 5), (["heal"], 12),
]


# Lets the time of the page's animations pass `pace` times as fast, from the last change of `pace`.
PACE = """
const clock = performance.now.bind(performance), frame = requestAnimationFrame;
let [real, shown, pace] = [0, 0, 1];
performance.now = () => shown + (clock() - real) * pace;
window.requestAnimationFrame = (draw) => frame(() => draw(performance.now()));
window.setPace = (next) => { [real, shown, pace] = [clock(), performance.now(), next]; };
"""
# The time of the page between two frames, in seconds, however long a screenshot takes.
STEP = 0.2


def action(line):
    """Returns the action of a line."""
    said = re.fullmatch(r"(\d) (\w+): (.*)", line)
    if not said:
        return line
    now = datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%S.%f")[:-3]
    return "say %s %sZ %s tells #lobby %s" % (said.group(1), now, said.group(2), said.group(3))


grid = Grid("5")
try:
    with Browser() as browser, tempfile.TemporaryDirectory() as folder:
        browser.call("POST", "/window/rect", {"width": 1280, "height": 860})
        browser.call("POST", "/goog/cdp/execute", {"cmd": "Page.addScriptToEvaluateOnNewDocument", "params": {"source": PACE}})
        browser.open(grid.address)
        browser.until("return document.body.dataset.ready", "the page is ready")
        time.sleep(1)
        begin = time.monotonic()
        for _ in range(5):
            browser.screenshot(pathlib.Path(folder) / "first.png")
        browser.run("setPace(%f)" % min(1, STEP * 5 / (time.monotonic() - begin)))
        files = []
        for lines, pictures in SCRIPT:
            for line in lines:
                ask(grid.address, "do", action(line).encode())
            for _ in range(pictures):
                files.append(str(pathlib.Path(folder) / ("%03d.png" % len(files))))
                browser.screenshot(files[-1])
        subprocess.run(["img2webp", "-loop", "0", "-lossy", "-q", "60", "-m", "4", "-d", "250", *files, "-o", TARGET], check=True)
finally:
    grid.end()
