"""Prints random cron rules with the dates that Python's `Harness` gives them, in the format of schedules.txt.

usage: generate_schedules.py SEED COUNT
"""

import sys
from datetime import datetime, timedelta, timezone
from random import Random

from chatroom._entities import schedule

# The values favour the ends of each range, and the times and days of CLOCK_CHANGES.
FIELDS = [
    "0 00 1 30 59",
    "0 1 05 15 30 45 59",
    "0 1 2 02 3 12 23",
    "1 2 6 7 8 25 28 29 30 31",
    "1 2 3 4 9 10 12 JAN feb Mar APR sep OCT dec",
    "0 00 1 5 6 7 SUN sun Mon FRI sat",
]
STEPS = ["1", "1", "01", "2", "3", "7", "30", "60", "1000"]
ODD_STEPS = ["0", "65530", "65535", "65536", "", "+2", "MON", "2/2"]
ODD_ITEMS = ["", "*", "?", "L", "LW", "5L", "1W", "1#2", "+1", "-1", "1-", "1-2-3", "*-3", "/5", "5/5", "8", "13", "24",
             "32", "60", "65536", "SUN", "JAN", "SUNDAY", "1SUN", "abc", "@daily", "1_0", "1.0", "\u0661"]
NICKNAMES = ["@hourly", "@DAILY", "@Midnight", "@weekly", "@monthly", "@yearly", "@annually", "@reboot", "@", "@daily *"]
# These include changes at midnight, and by half an hour.
CLOCK_CHANGES = [
    ("UTC", "2024-02-29T00:00"),
    ("Asia/Kathmandu", "2024-12-31T18:15"),
    ("Europe/Berlin", "2024-03-31T01:00"),
    ("Europe/Berlin", "2024-10-27T01:00"),
    ("America/Santiago", "2024-04-07T03:00"),
    ("America/Santiago", "2024-09-08T04:00"),
    ("America/Nuuk", "2024-03-31T01:00"),
    ("Australia/Lord_Howe", "2024-04-06T15:00"),
    ("Australia/Lord_Howe", "2024-10-05T15:30"),
]


def item(random: Random, values: list[str]) -> str:
    if random.random() < 0.02:
        return random.choice(ODD_ITEMS)
    first, last = random.choices(values, k=2)
    if values.index(first) > values.index(last) and random.random() < 0.9:
        first, last = last, first
    step = random.choice(ODD_STEPS if random.random() < 0.05 else STEPS)
    return random.choice([first, first, first, f"{first}-{last}", f"{first}-{last}/{step}", f"*/{step}"])


def field(random: Random, values: list[str], wildcards: float) -> str:
    if random.random() < wildcards:
        return "*"
    return ",".join(item(random, values) for _ in range(random.choice([1, 1, 1, 2, 3])))


def rule(random: Random) -> str:
    if random.random() < 0.03:
        return random.choice(NICKNAMES)
    fields = [field(random, values.split(), 0.15 if place < 3 else 0.65) for place, values in enumerate(FIELDS)]
    first = random.choices([0, 1, 2], [30, 70, 1])[0]
    return random.choice([" ", "  "]).join(fields[first:])


def case(random: Random) -> str:
    text = rule(random)
    zone, change = random.choice(CLOCK_CHANGES)
    reach = random.choice([2, 3_600, 86_400])
    start = datetime.fromisoformat(f"{change}+00:00") + timedelta(seconds=random.randint(-reach, reach // 2))
    after = 1000 * int(start.timestamp())
    dates = []
    try:
        for _ in range(4):
            after = schedule.next_date(text, zone, 0, after)
            dates.append(datetime.fromtimestamp(after // 1000, timezone.utc).isoformat())
    except ValueError:
        dates.append("error")
    return f"{text} | {zone} | | {start.isoformat()} | {' '.join(dates)}"


def main() -> None:
    seed, count = map(int, sys.argv[1:])
    random = Random(seed)
    sys.stdout.buffer.write("".join(f"{case(random)}\n" for _ in range(count)).encode())


if __name__ == "__main__":
    main()
