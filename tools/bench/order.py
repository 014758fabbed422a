#!/usr/bin/env python3
"""Lists the functions that servers call, for the linker.

    python3 tools/bench/order.py             write tools/bench/order.txt
    python3 tools/bench/order.py --check     exit 1 if too many of them are no longer in the program

./build has the linker place these functions next to each other. The kernel maps a program in blocks of
64 KiB and more, so a chat server then has less than half as much resident memory. The functions for a
chat's broadcast and `get` come first, then those of an idle server: when either wakes it, they are no longer
in the processor's caches. The names contain hashes, which change with the compiler and with dependencies: a list
that another compiler made is not compared. Needs x86-64 Linux and a program that ./build made.
"""
import argparse
import ctypes
import os
import pathlib
import signal
import subprocess
import sys
import threading
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "kit"))

from kit import PROGRAM, ROOT, Master, Servers

ORDER = ROOT / "tools/bench/order.txt"
# The least share of the functions that must be in the program.
PRESENT = 0.95
SERVERS = 3
# The options of the servers that are run, whether their grid's file has TLS (None: they have no file), and
# what their clients send. The functions of the first precede those that only others call, so they share no
# blocks with them.
RUNS = [
    (["--runtime", "std"], None, "alive\nbroadcast a message\nget"),
    (["--runtime", "smol"], None, "alive\nbroadcast a message\nget"),
    (["--runtime", "std"], False, "alive\nbroadcast a message\nget"),
    (["--runtime", "std"], True, "alive\nbroadcast a message\nget"),
    (["--protocol", "commit", "--state", "."], False, "add song url\nget song"),
    (["--protocol", "commit", "--commit", "paxos", "--state", "."], False, "add song url\nget song"),
    (["--protocol", "kv", "--state", "."], False, "put key value\nget key"),
    (["--state", "."], False, "agent store\nput key value\nget key"),
    (["--state", ".", "--runtime", "smol"], False, "agent store\nput key value\nget key"),
]
# The first functions are those that these call each time.
NO_HEARTBEATS = ["--heartbeat", "30000", "--suspicion", "60000"]
REQUESTS = [(["--runtime", runtime, *NO_HEARTBEATS], None, "broadcast a message\nget") for runtime in ("std", "smol")]
# Those of these follow all that a chat calls without TLS.
PUTS = [(["--runtime", runtime, "--protocol", "kv", "--state", "."], None, "put key value") for runtime in ("std", "smol")]
STORE = '[agent.store]\ntype = "kv"\nvoters = 3\n'
# How long a grid runs after its clients have been answered, and then idle, in seconds.
RUN_SECONDS = 2

# From <sys/personality.h>, <sys/ptrace.h>, <sys/wait.h> and <sys/user.h>.
SAME_ADDRESSES = 0x40000
TRACE_ME, CONTINUE, GET_REGISTERS, SET_REGISTERS, SET_OPTIONS = 0, 7, 12, 13, 0x4200
TRACE_CLONE, KILL_AT_EXIT = 0x8, 0x100000
ALL_THREADS = 0x40000000
REGISTERS, INSTRUCTION_POINTER = 27, 16
BREAKPOINT = 0xCC

libc = ctypes.CDLL(None, use_errno=True)
libc.ptrace.argtypes = [ctypes.c_long, ctypes.c_long, ctypes.c_void_p, ctypes.c_void_p]


def ptrace(request, thread, data=None):
    if libc.ptrace(request, thread, None, data) < 0:
        raise OSError(ctypes.get_errno(), "ptrace")


class Program:
    """The program's code, with a breakpoint at each function."""

    def __init__(self):
        # Lines such as: 7: 00000000004ae810    38 FUNC    GLOBAL DEFAULT   12 _start
        symbols = [line.split() for line in self.inspect("--symbols")]
        self.names = {int(words[1], 16): words[7] for words in symbols if words[3:4] == ["FUNC"] and words[6] != "UND"}
        # Lines such as: LOAD 0x32b700 0x000000000032c700 0x000000000032c700 0xacb6a0 0xacb6a0 R E 0x1000
        segments = [line.split() for line in self.inspect("--segments")]
        offset, self.begin, _, length = next(
            [int(word, 16) for word in words[1:5]] for words in segments if words[:1] == ["LOAD"] and "E" in words)
        self.code = PROGRAM.read_bytes()[offset:offset + length]
        armed = bytearray(self.code)
        for address in self.names:
            armed[address - self.begin] = BREAKPOINT
        self.armed = bytes(armed)

    @staticmethod
    def inspect(what):
        return subprocess.check_output(["readelf", "--wide", what, PROGRAM]).decode().splitlines()


def trace_me():
    """Called in a new process before it runs a program, which then stops at its first instruction."""
    libc.personality(SAME_ADDRESSES)
    ptrace(TRACE_ME, 0)


class Recorder:
    """Runs servers, and notes each function that one of them calls for the first time."""

    def __init__(self, program, commands, folder):
        self.program = program
        self.called = {}
        self.servers = [
            subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, preexec_fn=trace_me)  # noqa: PLW1509
            for command in commands]
        for server in self.servers:
            os.waitpid(server.pid, 0)
            ptrace(SET_OPTIONS, server.pid, TRACE_CLONE | KILL_AT_EXIT)
        mappings = pathlib.Path("/proc/{}/maps".format(self.servers[0].pid)).read_text().splitlines()
        self.base = next(int(line.split("-")[0], 16) for line in mappings if line.endswith(PROGRAM.name))
        self.restart()
        for server in self.servers:
            ptrace(CONTINUE, server.pid)

    def write(self, thread, address, code):
        with open("/proc/{}/mem".format(thread), "r+b", buffering=0) as memory:
            memory.seek(self.base + address)
            memory.write(code)

    def restart(self):
        """Forgets which functions were called. Returns their names."""
        called, self.called = self.called, {}
        for server in self.servers:
            self.write(server.pid, self.program.begin, self.program.armed)
        return called

    def run(self, is_done):
        """Lets the servers run until `is_done` returns true or all have ended."""
        while not is_done():
            try:
                thread, status = os.waitpid(-1, ALL_THREADS | os.WNOHANG)
            except ChildProcessError:
                return
            if thread == 0:
                time.sleep(0.001)
            elif os.WIFSTOPPED(status):
                try:
                    self.resume(thread, os.WSTOPSIG(status), is_event=status >> 16 != 0)
                except ProcessLookupError:
                    pass    # another thread has just ended the process

    def resume(self, thread, number, is_event):
        if number == signal.SIGTRAP and not is_event:
            registers = (ctypes.c_ulong * REGISTERS)()
            ptrace(GET_REGISTERS, thread, registers)
            registers[INSTRUCTION_POINTER] -= 1
            address = registers[INSTRUCTION_POINTER] - self.base
            begin = address - self.program.begin
            self.write(thread, address, self.program.code[begin:begin + 1])
            self.called.setdefault(self.program.names[address])
            ptrace(SET_REGISTERS, thread, registers)
        # A new thread begins with SIGSTOP.
        ignored = number in (signal.SIGTRAP, signal.SIGSTOP)
        ptrace(CONTINUE, thread, None if ignored else int(number))

    def run_for(self, seconds):
        until = time.monotonic() + seconds
        self.run(lambda: time.monotonic() > until)

    def stop(self):
        for server in self.servers:
            # `send_signal` would wait for the server first, and miss a breakpoint.
            os.kill(server.pid, signal.SIGTERM)
        self.run(lambda: False)


def record(program, options, is_secured, commands):
    """Runs a grid. Returns the names of the functions that its servers called for a repeated request, and those
    of all that they called, first those of an idle grid."""
    with Servers(SERVERS) as grid:
        if is_secured is not None:
            (grid.secure if is_secured else grid.write)()
        if commands.startswith("agent "):
            grid.write(tail=STORE)
        recorder = Recorder(program, [grid.command(number, *options) for number in range(SERVERS)], grid.folder)

        masters = {}

        def call():
            for number in range(SERVERS):
                if number not in masters:
                    masters[number] = Master(grid.connect(number))
                masters[number].ask(commands)

        def serve():
            client = threading.Thread(target=call)
            client.start()
            recorder.run(lambda: not client.is_alive())
            recorder.run_for(RUN_SECONDS)
            return recorder.restart()

        first, again = {**serve(), **serve()}, serve()
        recorder.run_for(RUN_SECONDS)
        idle = recorder.restart()
        recorder.stop()
        return again, {**idle, **again, **first, **recorder.called}


def compiler():
    return subprocess.check_output(["rustc", "--version"]).decode().strip()


def check(program):
    made_by, *listed = ORDER.read_text().splitlines()
    if made_by != "# " + compiler():
        print("not compared: the list was made with another compiler, {}".format(made_by[2:]))
        return
    present = len(set(program.names.values()).intersection(listed)) / len(listed)
    print("{:.1%} of {} functions are in the program".format(present, len(listed)))
    if present < PRESENT:
        sys.exit("order.py: {:.0%} are expected.\n  hint: run tools/bench/order.py and commit".format(PRESENT))


def write(program):
    called = {}
    for repeated, whole in [(REQUESTS, RUNS[:3]), (PUTS, RUNS[3:])]:
        for run in repeated:
            called.update(record(program, *run)[0])
        for run in whole:
            called.update(record(program, *run)[1])
    ORDER.write_text("\n".join(["# " + compiler(), *called]) + "\n")
    # Cargo does not know that the program depends on the list.
    os.utime(ROOT / "src/main.rs")
    print("{} functions written; run ./build".format(len(called)))


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n", maxsplit=1)[0])
    parser.add_argument("--check", action="store_true", help="compare the list with the program")
    options = parser.parse_args()
    if not PROGRAM.exists():
        sys.exit("order.py: there is no {}.\n  hint: run ./build".format(PROGRAM.relative_to(ROOT)))
    (check if options.check else write)(Program())


if __name__ == "__main__":
    main()
