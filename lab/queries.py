"""Reads the table of the chat's commands that have a reply. Python 2.7 and 3."""
import collections
import os

Query = collections.namedtuple("Query", "form reply help")
TABLE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "chat_queries.txt")


def read_table():   # type: () -> list[Query]
    with open(TABLE, "rb") as table:
        rows = [line.split(b"|") for line in table if line.strip() and not line.startswith(b"#")]
    return [Query(*[field.strip() for field in row]) for row in rows]


QUERIES = read_table()
HELP = str("".join("  ID %-16s %s\n" % (each.form.decode("ascii"), each.help.decode("ascii", "ignore"))
                   for each in QUERIES))


def reply_to(request):      # type: (bytes) -> bytes | None
    """Returns the first word of the reply to a request, or None if the request is no query."""
    words = request.split()
    for query in QUERIES:
        form = query.form.split()
        if form[0] == words[0] and bool(form[1:]) == bool(words[1:]):
            return bytes(query.reply)
    return None
