"""The steps of samples that hold a grader's files. Usage, in a copy of the sample: marks.py STEP_AS_JSON"""

from __future__ import annotations

import csv
import hashlib
import json
import sys
from pathlib import Path


def digest(parts: list[bytes]) -> str:
    return hashlib.sha256(b"".join(b"%d:%s" % (len(part), part) for part in parts)).hexdigest()


def adopt(submission: str, cases: str, verdicts: str, settings: list[object]) -> None:
    """Gives each saved verdict the key that 0.1.3 would compute for this copy.

    A key depends on the paths and times of the submission's files. The grader's own code must not compute it here,
    or a change to the key would go unnoticed.
    """
    origin = Path(submission).resolve()
    files = sorted((bytes(path), path.stat()) for path in origin.rglob("*") if path.is_file())
    fingerprint = digest([b"%s %d %f" % (path, status.st_size, status.st_ctime) for path, status in files])
    Path(verdicts, ".origin").write_bytes(bytes(origin))
    for file in Path(verdicts).glob("*.result"):
        script = Path(cases, f"{file.stem}.input").read_bytes()
        key = digest([script, b"", b"", repr([*settings, fingerprint, None]).encode()])
        (verdict,) = json.loads(file.read_text()).values()
        file.write_text(json.dumps({key: verdict}))


def rows(file: str, wanted: list[dict[str, str]]) -> None:
    with open(file, encoding="utf-8-sig", newline="") as opened:
        found = list(csv.DictReader(opened))
    assert len(found) == len(wanted), found
    for row, fields in zip(found, wanted):
        assert fields.items() <= row.items(), row


if __name__ == "__main__":
    step, *arguments = json.loads(sys.argv[1])
    {"adopt": adopt, "rows": rows}[step](*arguments)
