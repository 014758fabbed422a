"""Picks a server's packets out of its network, with classic BPF. Linux only. Python 2.7 and 3.

An instruction is an operation, how many instructions to skip if true and if false, and an operand.
"""
import ctypes
import socket
import struct

MYPY = False
if MYPY:
    Program = list[tuple[int, int, int, int]]

# From the system headers if_ether.h, if_packet.h, socket.h and filter.h.
ALL_PROTOCOLS, IPV4, OUTGOING = 3, 0x0800, 4
SO_ATTACH_FILTER, SO_MARK = 26, 36
LOAD, LOAD_BYTE, LOAD_SHORT_AFTER_X, LOAD_LENGTH = 0x20, 0x30, 0x48, 0x80
SET_X, COPY_TO_X, SUBTRACT_X = 0x01, 0x07, 0x1c
JUMP, JUMP_IF_EQUAL, RETURN = 0x05, 0x15, 0x06
PROTOCOL, DIRECTION, MARK, PAYLOAD_OFFSET = -0x1000, -0x1000 + 4, -0x1000 + 20, -0x1000 + 52

RELAYED = 1     # the mark of the packets that the relays send
PACKET_BYTES = 1 << 16
ACCEPT = (RETURN, 0, 0, PACKET_BYTES)
REJECT = (RETURN, 0, 0, 0)


def one_of(*values):    # type: (int) -> Program
    return [(JUMP_IF_EQUAL, len(values) - place, 0, value) for place, value in enumerate(values)] + [REJECT]


def none_of(*values):   # type: (int) -> Program
    return [step for value in values for step in ((JUMP_IF_EQUAL, 0, 1, value), REJECT)]


def sent_with(*protocols):      # type: (int) -> Program
    """Rejects other protocols, and what the relays send. Leaves the length of the IP header in the register X."""
    program = [(LOAD, 0, 0, DIRECTION)] + one_of(OUTGOING)
    program += [(LOAD, 0, 0, MARK)] + none_of(RELAYED)
    program += [
        (LOAD, 0, 0, PROTOCOL),
        (JUMP_IF_EQUAL, 0, 3, IPV4),
        (SET_X, 0, 0, 20),
        (LOAD_BYTE, 0, 0, 9),   # the protocol in an IPv4 header
        (JUMP, 0, 0, 2),
        (SET_X, 0, 0, 40),
        (LOAD_BYTE, 0, 0, 6),   # and in an IPv6 header
    ]
    return program + one_of(*protocols)


def messages(master_port, own_ports, ignored_sizes):    # type: (int, list[int], list[int]) -> Program
    """Rejects all but the packets that carry data to a peer."""
    program = sent_with(socket.IPPROTO_TCP, socket.IPPROTO_UDP)
    program += [(LOAD_SHORT_AFTER_X, 0, 0, 0)] + none_of(master_port)               # the source
    program += [(LOAD_SHORT_AFTER_X, 0, 0, 2)] + none_of(master_port, *own_ports)   # the destination
    program += [(LOAD, 0, 0, PAYLOAD_OFFSET), (COPY_TO_X, 0, 0, 0), (LOAD_LENGTH, 0, 0, 0), (SUBTRACT_X, 0, 0, 0)]
    return program + none_of(0, *ignored_sizes)


def attach(packet_socket, program):    # type: (socket.socket, Program) -> None
    """Makes a socket receive only the packets that a program does not reject."""
    steps = [struct.pack("HBBi", *step) for step in program + [ACCEPT]]
    code = ctypes.create_string_buffer(b"".join(steps))
    packet_socket.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", len(steps), ctypes.addressof(code)))


def mark_as_relay(sender):      # type: (socket.socket) -> None
    sender.setsockopt(socket.SOL_SOCKET, SO_MARK, RELAYED)
