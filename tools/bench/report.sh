#!/bin/sh
# Measures everything in one session and prints the figures of docs/reference/performance.md. Further options go to
# chatroom-bench (--quick, --only thr,start, --runs 3). Needs an otherwise idle machine.
set -eu
cd "$(dirname "$0")/../.."
work=target/report
mkdir -p "$work"

./build
cargo build --release --locked -p chatroom-bench
bench=$(cargo metadata --format-version 1 --no-deps | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')/release/chatroom-bench

set -- "$bench" --json "$work/figures.json" "$@"
# In a separate network namespace, where no port is taken, or without one if that is not allowed.
if unshare -rn ip link set lo up 2>/dev/null; then
    exec unshare -rn sh -c 'ip link set lo up && exec "$@"' sh "$@"
fi
exec "$@"
