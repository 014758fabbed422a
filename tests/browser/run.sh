#!/usr/bin/env bash
# Tests pages in headless Chromium: the simulator's diagrams (page.py), a page of another origin
# that tries to command live servers (web.py), and the page of `chatroom up` with live grids
# (up.py) and with agents (agents.py). entities.py tests that page with entities, and examples/rooms.
# chat.py tests the names, commands and gaps of its chat, and marks.py the marks in its logs.
# tabs.py tests the gateway's /chatroom.js, and scripts.py `chatroom up --script`.
# Needs Debian's packages chromium and chromium-driver. Without them it says so and succeeds, unless
# CHATROOM_BROWSER=must. With a folder as argument, it leaves screenshots there.
set -euo pipefail
cd "$(dirname "$0")/../.."

for program in chromedriver chromium; do
    if ! command -v "$program" >/dev/null 2>&1; then
        echo "SKIPPED the pages: $program is not installed (apt-get install chromium chromium-driver)"
        [ "${CHATROOM_BROWSER:-}" != must ]
        exit
    fi
done

pages=$(mktemp -d)
trap 'rm -rf "$pages"' EXIT
# For the whole workspace, as `cargo test` built them: other features would compile everything again.
cargo build --profile test --quiet --locked --workspace --exclude chatroom-chat-server --example diagram --example shop --example raft --bin chatroom
diagram=${CARGO_TARGET_DIR:-target}/debug/examples/diagram
for file in small.html small.svg wide.html large.html large.svg; do
    "$diagram" "${file%.*}" "$pages/$file"
done
# failure NAME PROGRAM OPTION...: keeps the picture that a failing sweep saves.
failure() {
    "${CARGO_TARGET_DIR:-target}/debug/$2" sim sweep --failures "$pages/$1" "${@:3}" >/dev/null 2>&1 || true
    mv "$pages/$1"/*.html "$pages/$1.html"
}
failure chat chatroom --broken twice
failure store chatroom --protocol kv --broken read-unconfirmed
failure paxos chatroom --broken half-is-enough
failure raft examples/raft --broken vote-forgotten
python3 tests/browser/page.py "$pages" "$@"

python3 tests/browser/web.py "${CARGO_TARGET_DIR:-target}/debug/chatroom"

# Accessibility rules, if npm is available to install them.
axe=${CARGO_TARGET_DIR:-target}/axe
if command -v npm >/dev/null 2>&1; then
    npm install --silent --no-fund --no-audit --prefix "$axe" axe-core@4
    export AXE=$axe/node_modules/axe-core/axe.min.js
else
    echo "SKIPPED axe-core: npm is not installed"
fi
python3 tests/browser/up.py "${CARGO_TARGET_DIR:-target}/debug/chatroom" "$@"
python3 tests/browser/chat.py "${CARGO_TARGET_DIR:-target}/debug/chatroom" "$@"
python3 tests/browser/marks.py "${CARGO_TARGET_DIR:-target}/debug/chatroom" "$@"
python3 tests/browser/scripts.py "${CARGO_TARGET_DIR:-target}/debug/chatroom" "$@"
python3 tests/browser/agents.py "${CARGO_TARGET_DIR:-target}/debug/chatroom" "$@"
python3 tests/browser/entities.py "${CARGO_TARGET_DIR:-target}/debug/chatroom" "$@"
python3 tests/browser/tabs.py "${CARGO_TARGET_DIR:-target}/debug/chatroom"
