"""Decides where servers listen and where they find each other. Python 2.7 and 3.

Each server gets a list of HOST:PORT in VARIABLE, with an entry for each id. It listens at its own entry, and reaches
a peer at that peer's entry, which may be a proxy.
"""
MYPY = False
if MYPY:
    from chatroom_lab.port_pool import PortPool

VARIABLE = "LAB_ADDRESSES"
MOST_ENTRIES = 1024     # the size of the largest grid; Linux limits the length of a variable

# What the grader tells a master that has no network of its own, as the option `ports`.
FIXED = "fixed"         # the servers choose their ports, so proxies are of no use
ASSIGNED = "assigned"   # they follow the address book, and other runs share the network
PROBE = "probe"         # the run is to find out which of the two is true


class AddressBook(object):
    """Gives out the usual ports, except those that the run has asked to be assigned from a pool."""

    def __init__(self, host, base_port, mode=None, id_limit=MOST_ENTRIES):  # type: (str, int, str | None, int) -> None
        self.host = host
        self.base_port = base_port
        self.id_limit = id_limit    # no server from this id on will start, so those need no proxies
        self.is_assigned = mode in (ASSIGNED, PROBE)
        self.is_followed = mode == ASSIGNED     # the servers are known to use these addresses, and no others
        self.is_proxied = False
        self.pool = None    # type: PortPool | None
        self.ports = {}     # type: dict[tuple[object, ...], int]

    def assigned(self, *purpose):   # type: (object) -> int
        if purpose not in self.ports:
            from chatroom_lab import port_pool  # it needs ctypes, which a plain run does not
            self.pool = self.pool or port_pool.PortPool()
            self.ports[purpose] = self.pool.take()
        return self.ports[purpose]

    def master_port(self, in_script):   # type: (int) -> int
        return self.assigned("master", in_script) if self.is_assigned else in_script

    def own_port(self, pid):    # type: (int) -> int
        return self.assigned("own", pid) if self.is_assigned or self.is_proxied else self.base_port + pid

    def peer_port(self, pid, peer):     # type: (int, int) -> int
        """Returns the port at which server `pid` reaches `peer`."""
        has_proxy = self.is_proxied and peer != pid and peer < self.id_limit
        return self.assigned("proxy", pid, peer) if has_proxy else self.own_port(peer)

    def variable(self, pid, size):      # type: (int, int) -> dict[str, str]
        host = "[%s]" % self.host if ":" in self.host else self.host
        ports = [self.peer_port(pid, peer) for peer in range(min(size, MOST_ENTRIES))]
        return {VARIABLE: ",".join("%s:%d" % (host, port) for port in ports)}
