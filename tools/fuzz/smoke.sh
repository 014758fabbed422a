#!/bin/sh
# Runs every fuzz target for some time: tools/fuzz/smoke.sh [SECONDS], 20 by default.
# Needs cargo-fuzz (cargo install cargo-fuzz). A stable compiler is enough: no sanitizer is used, as
# the fuzzed code has nothing unsafe. With 0 seconds the targets are only built.
set -eu
cd "$(dirname "$0")"
seconds=${1:-20}
cargo fuzz build --fuzz-dir . --sanitizer none
[ "$seconds" -gt 0 ] || exit 0
# New inputs go to a copy, so that the corpora in the repository stay small and selected.
found=$(mktemp -d)
trap 'rm -rf "$found"' EXIT
for corpus in corpus/*; do
    target=${corpus#corpus/}
    dictionary=dictionaries/$target
    [ -e "$dictionary" ] || dictionary=
    cp -r "$corpus" "$found/$target"
    echo "$target for $seconds s" >&2
    cargo fuzz run --fuzz-dir . --sanitizer none "$target" "$found/$target" -- ${dictionary:+"-dict=$dictionary"} \
        -max_total_time="$seconds" -max_len=4096 -rss_limit_mb=1024 -print_final_stats=1 2>&1 |
        tee "$found/log" | grep -E "stat::number_of_executed|SUMMARY|panicked|cov: .*DONE" || true
    if ! grep -q "Done .* runs in" "$found/log"; then
        tail -40 "$found/log" >&2
        exit 1
    fi
done
