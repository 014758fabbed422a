"""Reads the table of the chat's commands and their replies. Python 2.7 and 3."""
import collections
import os
import sys

Query = collections.namedtuple("Query", "form reply help")
TABLE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "chat_queries.txt")


def read_table():   # type: () -> list[Query]
    with open(TABLE, "rb") as table:
        lines = [(number, line.strip()) for number, line in enumerate(table, 1)]
    found = []
    for number, line in lines:
        if line and not line.startswith(b"#"):
            fields = [field.strip() for field in line.split(b"|", 2)]
            if len(fields) != 3 or not fields[0] or not fields[2]:
                sys.exit("%s:%d: expected COMMAND | REPLY | HELP" % (TABLE, number))
            form, reply, help_text = fields
            found.append(Query(form, b"" if reply == b"-" else reply, help_text))
    return found


QUERIES = read_table()
HELP = str("".join("  ID %-16s %s\n" % (each.form.decode("ascii"), each.help.decode("ascii", "ignore"))
                   for each in QUERIES))


def reply_to(request):      # type: (bytes) -> bytes | None
    """Returns the first word of the reply to a request, b"" if it has no reply, or None if no row matches."""
    words = request.split()
    for query in QUERIES:
        form = query.form.split()
        if form[0] == words[0] and bool(form[1:]) == bool(words[1:]):
            return bytes(query.reply)
    return None
