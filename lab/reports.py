# -*- coding: utf-8 -*-
"""Writes verdicts for other programs: JUnit XML, JSON, CSV. Python 2.7 and 3."""
from __future__ import print_function

import codecs
import collections
import csv
import io
import json
import re
import sys
import xml.etree.ElementTree as xml

from chatroom_lab import guarantees, weights

FIELDS = ("submission", "case", "verdict", "points", "of", "runs", "correct", "seconds", "reason")
FORMULA = u"=+-@\t\r\n"
MARKS = ("submission", "points", "of", "correct", "cases", "note")
# Characters that XML 1.0 cannot contain, escaped or not.
UNFIT = re.compile(u"[^\t\n\r\u0020-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]" if sys.maxunicode > 0xffff
                   else u"[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")


Total = collections.namedtuple("Total", "submission points of right cases note guarantees")


def totals(submissions, results, weighted=None):
    """Returns the marks of each submission, whose points are None if a case could not be run."""
    by_submission = dict((submission, []) for submission in submissions)
    for result in results:
        by_submission[result.submission].append(result)
    found = []
    for submission in submissions:
        own = by_submission[submission]
        flaky = [result.name for result in own if result.verdict == "flaky"]
        unmarked = next((result.unmarked for result in own if result.unmarked), None)
        note = ("no mark: " + unmarked if unmarked else submission.broken[0] if submission.broken else
                "flaky: " + ", ".join(flaky) if flaky else "")
        note = "; ".join(filter(None, [note, not_tested(own)]))
        points, most = sum(result.points or 0 for result in own), sum(result.of for result in own)
        if weighted:
            points, most = weights.total(weights.earned(weighted, own)), weights.total(weighted)
        right = sum(result.verdict == "correct" for result in own)
        found.append(Total(submission, None if unmarked else points, most, right, len(own), note,
                           guarantees.described(own)))
    return found


def not_tested(results):
    """Names the faults that could not reach the servers, or returns ""."""
    faults = sorted(set(fault for result in results for fault in result.untested))
    return "not tested: " + ", ".join(faults) if faults else ""


def row(result):
    return {"submission": result.submission.name, "case": result.name, "verdict": result.verdict,
            "points": result.points, "of": result.of, "runs": result.runs, "correct": result.right,
            "seconds": round(result.seconds, 3), "reason": reason(result)}


def reason(result):
    """Returns what is wrong in one line, with the first error of master.py."""
    if result.verdict == "not run":
        return result.unmarked or "skipped after a wrong case"
    return "; ".join(filter(None, [first_fault(result), result.cause, not_tested([result])]))


def first_fault(result):
    """Returns the first fault, or the first lines of a difference."""
    if not result.faults or not result.faults[0].startswith("--- "):
        return result.faults[0] if result.faults else ""
    lines = result.faults[2:]
    wanted, printed = [next((line[1:] for line in lines if line.startswith(mark)), "nothing") for mark in "-+"]
    return "expected %s, printed %s" % (wanted, printed)


def write(path, results):
    """Writes a report in the format that the extension of `path` names."""
    kind = {"xml": junit, "json": as_json, "csv": as_csv}[path.rsplit(".", 1)[1]]
    save(path, kind(results))


def write_marks(path, found):
    """Writes the marks as a table with one row a submission."""
    rows = [[total.submission.name] + list(total[1:len(MARKS)]) for total in found]
    save(path, table_with_guarantees(MARKS, rows, found))


def save(path, data):
    try:
        with open(path, "wb") as out:
            out.write(data)
    except (IOError, OSError) as error:
        sys.exit("grading.py: the report %s cannot be written: %s" % (path, error.strerror))


def as_json(results):
    rows = [dict(row(result), untested=result.untested, guarantees=result.guarantees,
                 difference=result.faults, stderr=result.stderr, timeline=result.timeline)
            for result in results]
    return json.dumps(rows, indent=1, sort_keys=True).encode("ascii") + b"\n"


def as_csv(results):
    return table_with_guarantees(FIELDS, [[row(result)[name] for name in FIELDS] for result in results], results)


def table_with_guarantees(head, rows, sources):
    """Appends a column for each guarantee. `sources` has the result or total of each row."""
    names = tuple(collections.OrderedDict.fromkeys(name for source in sources for name in source.guarantees))
    return table(head + names, [cells + [source.guarantees.get(name, "") for name in names]
                                for cells, source in zip(rows, sources)])


def table(head, rows):
    """Returns CSV with a byte order mark, without which spreadsheets misread all but ASCII."""
    binary = sys.version_info[0] == 2
    out = io.BytesIO() if binary else io.StringIO(newline="")
    writer = csv.writer(out)
    writer.writerow(head)
    for cells in rows:
        # A spreadsheet would evaluate a cell that begins like a formula.
        cells = [u"'" + cell if isinstance(cell, type(u"")) and cell[:1] in FORMULA and cell else cell
                 for cell in cells]
        writer.writerow([cell.encode("utf-8") if binary and isinstance(cell, type(u"")) else cell for cell in cells])
    return codecs.BOM_UTF8 + (out.getvalue() if binary else out.getvalue().encode("utf-8"))


def junit(results):
    suites = xml.Element("testsuites")
    by_name, members = {}, {}
    for result in results:
        name = fit(result.submission.name)
        if name not in by_name:
            by_name[name] = xml.SubElement(suites, "testsuite", name=name)
        members.setdefault(name, []).append(result)
        case = xml.SubElement(by_name[name], "testcase", classname=name, name=fit(result.name),
                              time="%.3f" % result.seconds)
        if result.verdict == "not run":
            xml.SubElement(case, "skipped", message=fit(reason(result)))
        elif result.verdict != "correct":
            failure = xml.SubElement(case, "failure", type=result.verdict, message=fit(reason(result)))
            failure.text = fit("\n".join(result.faults))
        printed = "\n".join(filter(None, [not_tested([result])] + result.timeline))
        if printed:
            xml.SubElement(case, "system-out").text = fit(printed)
        if case.find("failure") is not None:
            xml.SubElement(case, "system-err").text = fit("\n".join(result.stderr))
    for name, suite in by_name.items():
        suite.set("tests", str(len(suite)))
        suite.set("failures", str(len(suite.findall("testcase/failure"))))
        suite.set("skipped", str(len(suite.findall("testcase/skipped"))))
        add_properties(suite, guarantees.described(members[name]))
    return xml.tostring(suites, encoding="utf-8") + b"\n"


def add_properties(suite, verdicts):
    if verdicts:
        suite.insert(0, xml.Element("properties"))
    for name, verdict in verdicts.items():
        xml.SubElement(suite[0], "property", name="guarantee." + name, value=fit(verdict))


def fit(text):
    return UNFIT.sub(u"\ufffd", text)
