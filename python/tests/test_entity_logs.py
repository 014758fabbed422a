"""A user's text in an exception stays text in the log."""

import builtins
import random
import unittest

from chatroom._entities.application import format_exception

PIECES = ["FORGED", "\n", "\n", "\r", " ", "\x0b", "\x1b[2J", "\x1c", "\x85", "\x9b", "\u2028", "\u2029"]


def any_error(choice, depth):
    message, note = ("".join(choice.choices(PIECES, k=8)) for _ in range(2))
    error = choice.choice([ValueError, OSError, SyntaxError])(message)
    if depth and hasattr(builtins, "ExceptionGroup") and choice.random() < 0.3:
        error = builtins.ExceptionGroup(message, [any_error(choice, depth - 1)])
    error.__notes__ = [note]
    for link in "__cause__", "__context__":
        if depth and choice.random() < 0.5:
            setattr(error, link, any_error(choice, depth - 1))
    return error


class Logs(unittest.TestCase):
    def test_no_message_begins_a_line_or_controls_a_terminal(self):
        for seed in range(300):
            text = format_exception(any_error(random.Random(seed), 2))
            for line in text.split("\n"):
                self.assertTrue(line.isprintable() and not line.lstrip().startswith("FORGED"), (seed, text))

    def test_a_message_of_several_lines_stays_readable(self):
        self.assertEqual(format_exception(ValueError("a\nb\x1b")), "ValueError: a\n  | b\\u001b\n")
