"""Chooses how a master gets between its servers, and checks that their traffic passes through it. Python 2.7 and 3."""
import contextlib

from chatroom_lab import address_book, journal, port_pool, proxies, relays, socket_table
from chatroom_lab.socket_table import TCP, UDP

MYPY = False
if MYPY:
    from chatroom_lab.master_base import Master
    from chatroom_lab.master_servers import ForeignServer


def make_relays(master):    # type: (Master) -> relays.BaseRelays
    """Prefers namespaces, which work with any ports. Raises EnvironmentError if proxies are impossible too."""
    if master.options.ports != address_book.PROBE:
        try:
            return relays.Relays(master.host)
        except EnvironmentError:
            if master.options.ports == address_book.FIXED or not master.lists_addresses:
                raise
    return proxies.Proxies(master.book)


def link_ports(server):     # type: (ForeignServer) -> set[int]
    """Returns the ports on which a server waits for peers. A UDP socket that only sends has an ephemeral port."""
    first, last = port_pool.ephemeral_range()
    with contextlib.closing(socket_table.SocketTable()) as table:
        ports = table.link_ports(server.tree.sockets(), server.address[1])
    return {port.number for port in ports if port.kind == TCP or not first <= port.number <= last}


def unlisted_port(master):      # type: (Master) -> str | None
    for server in master.running() if master.foreign else ():
        others = link_ports(server) - {master.book.own_port(server.pid)}
        if others:
            return "server %d listens on port %d, which is not in %s" % (server.pid, min(others), address_book.VARIABLE)
    return None


def bypass(master):     # type: (Master) -> str | None
    """Returns the evidence that the running servers do not rely on the address book alone, if there is any."""
    assert master.relays
    found = unlisted_port(master)
    if found:
        return found
    with master.signals:
        master.relays.refresh()
    is_listening = any(node.ports[TCP] or node.ports[UDP] for node in master.relays.nodes.values())
    if master.running() and not (is_listening or master.relays.used):
        return "no server listens at its address in " + address_book.VARIABLE
    return None


def obstacle(master):   # type: (Master) -> str | None
    """Returns why the faults of a master's relays would miss its servers, or None."""
    if not (master.relays and master.book.is_proxied) or master.book.is_followed:
        return None
    found = bypass(master)
    master.book.is_followed = master.relays.used and not found
    return found


def record_probe(master):   # type: (Master) -> None
    """Tells the grader why proxies cannot serve these servers, or "" if they have."""
    assert master.relays
    unused = "no server has contacted a peer at its address in " + address_book.VARIABLE
    master.journal.record(journal.BYPASS, bypass(master) or ("" if master.relays.used else unused))
    if unlisted_port(master):   # a delay can explain a missing port, but not an extra one
        master.journal.record(journal.UNSAFE)
