# -*- coding: utf-8 -*-
"""What master.py does for the lab "GoOvid" (`--lab ovid`): boxes that chat, and agents in them.

A box is known by its address in a configuration. To the rest of master.py its port is its id.
"""
from __future__ import print_function

import os
import re
import socket

from chatroom_lab.master_base import Master
from chatroom_lab.master_commands import FAULTS, FAULT_COMMANDS, Command, number
from chatroom_lab.master_connection import Connection
from chatroom_lab.master_constants import BLANKS, HERE, REPLY_LIMIT
from chatroom_lab.master_errors import Disconnected, LabError, TimedOut
from chatroom_lab.master_waits import now

COMMANDS = """\
  ID start PORT       start the box with the address ID, as in 127.0.0.1:5000, with master port PORT
                      (1024-65535)
  ID get              print every message that box ID has received
  ID alive            print the ids of the boxes that box ID considers alive
  ID broadcast TEXT   send TEXT from box ID to every live box
  ID crash            kill box ID (SIGKILL)
  ID type AGENT TEXT  type TEXT at the terminal of an agent in box ID
  ID show AGENT       wait until that agent shows a line that was not printed yet, and print it
""" + FAULT_COMMANDS + """\
  sleep MS            wait MS milliseconds
  exit                stop every box and exit
"""
BOXES = os.path.join(HERE, "lab", "boxes.json")     # the default configuration
ADDRESS = re.compile(br"(?:[0-9.]+|\[[0-9a-f:]+\]):([0-9]{1,5})\Z")
ANY = b"65536"      # stands for the size of the grid, which the configuration determines


def is_address(word):
    """Whether a word of a script is the address of a box."""
    return bool(ADDRESS.match(word.encode("utf-8")))


class Ovid(Master):
    """The grid of a configuration."""

    name = "ovid"
    commands = COMMANDS
    identifying_verbs = ()      # its scripts are known by their addresses
    least_port = 1024
    lists_addresses = False     # the configuration does

    def __init__(self, options, signals):
        Master.__init__(self, options, signals)
        self.boxes = {}         # port: address

    def prepare(self):
        self.remove_state()

    def base_port(self):
        return 0

    def environment(self):
        environment = Master.environment(self)
        for name in ("CHATROOM_PROTOCOL", "CHATROOM_FRAMING"):
            environment.pop(name, None)
        return environment

    def arguments(self, command):
        return [os.path.abspath(self.options.config or BOXES), self.boxes[command.pid], str(command.port)]

    def listed(self, line):
        listed = re.match(br"alive (\S+)\s*\Z", line)
        boxes = [ADDRESS.match(box) for box in listed.group(1).split(b",")] if listed else [None]
        return None if None in boxes else set(int(box.group(1)) for box in boxes)

    def parse(self, line):
        line = line.strip(BLANKS)
        head, rest = (line.split(None, 1) + [b""])[:2]
        if head in (b"exit", b"sleep"):
            return Master.parse(self, line)
        wrong = LabError(b"Invalid command: " + line, "`python3 master.py --lab ovid --help` lists the commands")
        address = ADDRESS.match(head)
        if address is None or number(address.group(1), 1, 65535) is None:
            raise LabError(b"Invalid pid: " + head, "a box is an address, such as 127.0.0.1:5000")
        port, words = address.group(1), rest.split(None, 2)
        self.boxes[int(port)] = head.decode("ascii")
        if words[:1] in ([b"type"], [b"show"]):
            if len(words) != (3 if words[0] == b"type" else 2):
                raise wrong
            return Command(words[0].decode("ascii") + "_line", int(port), text=words[1:])
        if words[:1] == [b"start"]:
            rest = b" ".join([b"start", ANY] + words[1:])
        elif len(words) > 1 and words[0] in FAULTS and ADDRESS.match(words[1]):
            rest = b" ".join([words[0], ADDRESS.match(words[1]).group(1)] + words[2:])
        try:
            return Master.parse(self, port + b" " + rest)
        except LabError as error:
            raise wrong if error.message.startswith(b"Invalid command") else error

    def server(self, pid, awake=True):
        if pid not in self.servers:
            raise LabError(b"Master or testcase error!",
                           "box %s is not running: `%s start PORT` starts it" % ((self.boxes[pid],) * 2))
        return Master.server(self, pid, awake)

    # Commands

    def tell(self, pid, agent, message):
        """Returns what an agent answers."""
        server = self.server(pid)
        where = "agent %s in box %s" % (agent.decode("utf-8", "replace"), self.boxes[pid])
        try:
            with server.network:
                connection = Connection(server.address[0], server.address[1], self.limit(1.0))
            connection.observer = lambda mark, data: server.observer("command", mark, data)
            try:
                lines = [b"service agents", b"agent " + agent, message, b""]
                connection.send(b"\n".join(lines), self.deadline)
                answer = connection.line(self.limit(REPLY_LIMIT))
            finally:
                connection.close()
        except TimedOut:
            if now() >= self.deadline:
                raise
            raise LabError(b"Timeout!", "%s has not answered within %g s%s"
                           % (where, REPLY_LIMIT, connection.lines.partial_hint("it")))
        except (Disconnected, socket.error) as error:
            raise LabError(b"Master or testcase error!", "%s: %s" % (where, error))
        if answer.startswith(b"error "):
            raise LabError(b"Invalid Response: " + answer, where)
        return answer

    def type_line(self, command):
        agent, text = command.text
        self.tell(command.pid, agent, b"type " + text)

    def show_line(self, command):
        answer = self.tell(command.pid, command.text[0], b"show")
        self.show(answer[len(b"shown "):])
