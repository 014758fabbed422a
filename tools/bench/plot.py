#!/usr/bin/env python3
"""Draws the plot of docs/reference/performance.md: the processor time of one delivery, from report.sh's results.

Needs matplotlib.
"""
import argparse
import json
import statistics
from pathlib import Path

from matplotlib import rc_context
from matplotlib.figure import Figure

OURS = {"std": "Chatroom, std", "smol": "Chatroom, smol"}
NAMES = {"floor": "raw sockets", "floor with client": "raw sockets with a client", **OURS}
CASE = {"section": "throughput", "what": "CPU per delivery", "n": 16, "bytes": 64, "all": False}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("results", type=Path, help="such as target/report/figures.json")
    parser.add_argument("plot", type=Path, help="the SVG file to write")
    options = parser.parse_args()
    rows = [row for row in json.loads(options.results.read_text())["figures"] if CASE.items() <= row.items()]
    if not rows:
        parser.error(f"{options.results} has no results of `--only thr --n 16 --bytes 64`")
    costs = {row["subject"]: 1000 * statistics.median(row["values"]) for row in rows}
    subjects = sorted(costs, key=costs.__getitem__, reverse=True)

    figure = Figure(figsize=(7, 2.6), layout="constrained")
    axes = figure.add_subplot()
    bars = axes.barh([NAMES.get(subject, subject) for subject in subjects], [costs[subject] for subject in subjects],
                     color=["tab:blue" if subject in OURS else "darkgray" for subject in subjects])
    axes.bar_label(bars, fmt="%.0f", padding=3)
    axes.set_xlabel("processor time per delivery, ns (16 servers, 64 B, one sender)")
    axes.spines[["top", "right"]].set_visible(False)
    with rc_context({"svg.fonttype": "none", "svg.hashsalt": "chatroom"}):
        figure.savefig(options.plot, metadata={"Date": None})


if __name__ == "__main__":
    main()
