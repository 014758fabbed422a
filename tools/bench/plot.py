#!/usr/bin/env python3
"""Draws the plots of docs/reference/performance.md. Needs matplotlib.

Given the results of report.sh, it plots the CPU time of one delivery. Given those of `entities.py --json`, it plots
the throughput in each workload. The run of report.sh must have measured 16 servers with messages of 64 B.

    plot.py target/report/figures.json docs/images/delivery-cost.svg
    plot.py tools/bench/entities.json docs/images/entity-throughput.svg --without Rust --without "no I/O"
"""
import argparse
import json
import math
import statistics
from pathlib import Path
from typing import Any

from matplotlib import rc_context
from matplotlib.axes import Axes
from matplotlib.figure import Figure

OURS = {"std": "Chatroom, std", "smol": "Chatroom, smol"}
NAMES = {"floor": "raw sockets", "floor with client": "raw sockets with a client", **OURS}
CASE = {"section": "throughput", "what": "CPU per delivery", "n": 16, "bytes": 64, "all": False}

# One subject's measurements in one workload.
Series = dict[str, Any]


def delivery_cost(rows: list[Series]) -> Figure:
    costs = {row["subject"]: 1000 * statistics.median(row["values"]) for row in rows}
    subjects = sorted(costs, key=costs.__getitem__, reverse=True)

    figure = Figure(figsize=(7, 0.8 + 0.3 * len(subjects)), layout="constrained")
    axes = figure.add_subplot()
    bars = axes.barh([NAMES.get(subject, subject) for subject in subjects], [costs[subject] for subject in subjects],
                     color=["tab:blue" if subject in OURS else "darkgray" for subject in subjects])
    axes.bar_label(bars, fmt="%.0f", padding=3)
    axes.set_xlabel("processor time per delivery, ns (16 servers, 64 B, one sender)")
    axes.spines[["top", "right"]].set_visible(False)
    return figure


def draw_rate(axes: Axes, row: Series) -> None:
    """Draws a bar for the median, with whiskers from the slowest round to the fastest."""
    rates = [sample["rate"] for sample in row["samples"]]
    median = statistics.median(rates)
    name, color = (row["subject"], "darkgray") if row["peer"] else (f"Chatroom, {row['subject']}", "tab:blue")
    bar = axes.barh(name, median, color=color, xerr=[[median - min(rates)], [max(rates) - median]],
                    error_kw={"linewidth": 0.8})
    axes.bar_label(bar, [f"{median:,.0f}"], padding=3)


def entity_throughput(rows: list[Series]) -> Figure:
    workloads = list(dict.fromkeys(row["workload"] for row in rows))
    columns = min(3, len(workloads))
    lines = math.ceil(len(workloads) / columns)
    panel_height = 0.7 + 0.22 * len({row["subject"] for row in rows})

    figure = Figure(figsize=(9, 0.5 + lines * panel_height), layout="constrained")
    panels = list(figure.subplots(lines, columns, sharey=True, squeeze=False).flat)
    for row in rows:
        draw_rate(panels[workloads.index(row["workload"])], row)
    for axes, workload in zip(panels, workloads):
        axes.set_title(workload.replace(", ", "\n", 1), loc="left", fontsize="medium")
        axes.set_xticks([])
        axes.margins(x=0.4)
        axes.spines[["top", "right", "bottom"]].set_visible(False)
    for axes in panels[len(workloads):]:
        axes.remove()
    panels[0].invert_yaxis()
    figure.suptitle(f"Calls per second: median and range of {len(rows[0]['samples'])} rounds (each panel has its own scale)")
    return figure


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("results", type=Path, help="such as target/report/figures.json or tools/bench/entities.json")
    parser.add_argument("plot", type=Path, help="the SVG or PNG file to write")
    parser.add_argument("--without", action="append", default=[], metavar="TEXT",
                        help="leave out the subjects whose names contain this; may be repeated")
    options = parser.parse_args()
    try:
        results = json.loads(options.results.read_text())
    except (OSError, ValueError) as error:
        parser.error(f"cannot read {options.results} as JSON: {error}")
    if "entities" in results:
        draw, rows = entity_throughput, results["entities"]
    else:
        draw, rows = delivery_cost, [row for row in results.get("figures", []) if CASE.items() <= row.items()]
    if not rows:
        parser.error(f"{options.results} has no results of entities.py or of `report.sh --only thr --n 16 --bytes 64`")
    rows = [row for row in rows if not any(text in row["subject"] for text in options.without)]
    if not rows:
        parser.error(f"--without {options.without} excludes every subject in {options.results}")
    with rc_context({"svg.fonttype": "none", "svg.hashsalt": "chatroom"}):
        draw(rows).savefig(options.plot, metadata={"Date": None})


if __name__ == "__main__":
    main()
