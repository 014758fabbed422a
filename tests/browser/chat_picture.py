#!/usr/bin/env python3
"""Makes the README's animated picture of a chat in two clients: `chat_picture.py docs/images/chat.webp`.

Run ./build first. Needs Debian's packages irssi, tmux, chromium, chromium-driver and webp."""

import pathlib
import subprocess
import sys
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests/support/kit"))
from driver import Browser  # noqa: E402
from kit import PROGRAM, Servers  # noqa: E402

TARGET = sys.argv[1]
HOST, GATEWAY = "127.0.0.77", 6667
COLUMNS, ROWS = 64, 15
FRAME = 0.25  # seconds
PAGE = """
document.body.style = "margin: 0; display: flex; background: #ddd; font: 15px/1.25 monospace";
for (const title of %r) {
  const box = document.createElement("div"), text = document.createElement("pre");
  box.style = "margin: 10px 0 10px 10px";
  text.style = "margin: 0; padding: 8px; width: %dch; height: %dlh; font: inherit; color: #eee; background: #1c1c1c";
  box.append(title, text);
  document.body.append(box);
}"""
# By default irssi waits two seconds between commands.
IRSSI = 'settings = { "irc/core" = { cmd_queue_speed = "10msec"; }; };'
# What ann or bob types, and the number of frames that follow. Ann's server dies in between.
SCRIPT = [
    ("ann", "hi bob, I'm on server 0", 6), ("bob", "and I'm in irssi, on server 1", 8), ("kill", None, 10),
    ("bob", "your server just died", 6), ("ann", "I noticed nothing", 14),
]


def tmux(*words):
    return subprocess.run(["tmux", "-L", "picture", "-f", "/dev/null", *words], check=True, capture_output=True, text=True).stdout


def open_terminal(name, *command):
    tmux("new-session", "-d", "-s", name, "-x", str(COLUMNS), "-y", str(ROWS), *command)


with Servers(3) as servers, Browser() as browser:
    # The picture shows the address.
    servers.host, folder = HOST, servers.folder
    servers.start_all("--log", "off")
    ports = ["%s:%d" % (HOST, 10000 + id) for id in range(3)]
    gateway = subprocess.Popen([PROGRAM, "irc", "--listen", "%s:%d" % (HOST, GATEWAY), *ports[1:], "--log", "off"], env={})
    try:
        time.sleep(1)
        open_terminal("ann", PROGRAM, "chat", "--as", "ann", ports[0], ports[2])
        pathlib.Path(folder, "config").write_text(IRSSI)
        open_terminal("bob", "irssi", "--home", folder, "--connect", HOST, "--port", str(GATEWAY), "--nick", "bob")
        time.sleep(2)
        tmux("send-keys", "-t", "bob", "/join #lobby", "Enter")
        time.sleep(1)
        titles = ["chatroom chat", "irssi"]
        browser.call("POST", "/window/rect", {"width": 1230, "height": 480})
        browser.open("about:blank")
        browser.run(PAGE % (titles, COLUMNS, ROWS))
        files = []
        for who, text, frames in SCRIPT:
            if who == "kill":
                servers.kill(0)
            else:
                tmux("send-keys", "-t", who, "-l", text)
            for _ in range(frames):
                screens = [tmux("capture-pane", "-p", "-t", name) for name in ("ann", "bob")]
                browser.run("document.querySelectorAll('pre').forEach((pre, i) => pre.textContent = %r[i])" % screens)
                files.append("%s/%03d.png" % (folder, len(files)))
                browser.screenshot(files[-1])
                if text:
                    tmux("send-keys", "-t", who, "Enter")
                    text = None
                time.sleep(FRAME)
        subprocess.run(["img2webp", "-loop", "0", "-lossy", "-q", "60", "-m", "4", "-d", "300", *files, "-o", TARGET], check=True)
    finally:
        subprocess.run(["tmux", "-L", "picture", "kill-server"], capture_output=True, check=False)
        gateway.kill()
        gateway.wait()
