"""Linux namespaces, and private networks in which servers find each other as on the machine. Python 2.7 and 3."""
import ctypes
import errno
import fcntl
import os
import socket
import struct

# From the system headers sched.h, net/if.h, netlink.h and rtnetlink.h.
NEW_HOST_NAME, NEW_USER, NEW_NETWORK = 0x04000000, 0x10000000, 0x40000000
SET_FLAGS, UP, MULTICAST = 0x8914, 1, 0x1000
NEW_ADDRESS, NEW_ROUTE, CREATE_AND_ACKNOWLEDGE = 20, 24, 0x405
LOCAL_ADDRESS, USABLE_AT_ONCE = 2, 2
DESTINATION, INTERFACE, SOURCE = 1, 4, 7
MAIN_TABLE, STATIC, ON_LINK, UNICAST = 254, 4, 253, 1
LOOPBACK_NAME, LOOPBACK_INDEX = "lo", 1

LIBC = ctypes.CDLL(None, use_errno=True)


def system(name, *arguments):   # type: (str, object) -> None
    """Calls a function of the C library. Raises OSError if it fails or does not exist."""
    function = getattr(LIBC, name, None)
    if function is None:
        raise OSError(errno.ENOSYS, "%s: %s" % (name, os.strerror(errno.ENOSYS)))
    if function(*arguments) == -1:
        number = ctypes.get_errno()
        raise OSError(number, "%s: %s" % (name, os.strerror(number)))


def unshare(spaces):    # type: (int) -> None
    """Moves this process into new namespaces, as root or as the only user of a new user namespace.

    The process has every capability in them until its next exec. After that it keeps its access to
    files, but is not user 0 inside. It must have only one thread.
    """
    if os.geteuid() == 0 and not spaces & NEW_USER:
        return system("unshare", spaces)
    user, group = os.geteuid(), os.getegid()
    system("unshare", spaces | NEW_USER)
    for name, text in (("setgroups", "deny"), ("uid_map", "%d %d 1" % (user or 1000, user)),
                       ("gid_map", "%d %d 1" % (group or 1000, group))):
        with open("/proc/self/" + name, "w") as out:
            out.write(text)


def check_networks():   # type: () -> None
    """Raises OSError unless this process may create networks. A child tries, since there is no way back from a
    failure: Ubuntu 24.04 grants the namespace, but not the right to bring its loopback up."""
    child = os.fork()
    if child == 0:
        status = errno.EPERM
        try:
            unshare(NEW_NETWORK)
            set_up_network()
            status = 0
        except EnvironmentError as error:
            status = error.errno or status
        finally:
            os._exit(status)
    status = os.waitpid(child, 0)[1]
    if status:
        raise OSError("no network namespace: " + os.strerror(os.WEXITSTATUS(status) or errno.EPERM))


def close_on_exec(descriptor):  # type: (int) -> None
    """Under Python 2, servers would otherwise inherit the descriptor."""
    fcntl.fcntl(descriptor, fcntl.F_SETFD, fcntl.FD_CLOEXEC)


def set_up_network(*hosts):     # type: (str) -> None
    """Makes loopback, broadcast, multicast, the machine's name and `hosts` work in this thread's new network."""
    routing = socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, socket.NETLINK_ROUTE)
    try:
        fcntl.ioctl(routing, SET_FLAGS, struct.pack("16sh22x", LOOPBACK_NAME.encode(), UP | MULTICAST))
        for prefix, bits in (("224.0.0.0", 4), ("255.255.255.255", 32)):
            route = struct.pack("=BB2xBBBB4x", socket.AF_INET, bits, MAIN_TABLE, STATIC, ON_LINK, UNICAST)
            create(routing, NEW_ROUTE, route, {DESTINATION: socket.inet_aton(prefix),
                                               INTERFACE: struct.pack("=I", LOOPBACK_INDEX),
                                               SOURCE: socket.inet_aton("127.0.0.1")})
        own = resolve(socket.gethostname())
        if not own:
            # Only a name server knows the name, and none can be reached from here.
            system("unshare", NEW_HOST_NAME)
            system("sethostname", b"localhost", ctypes.c_size_t(len("localhost")))
        for family, address in own.union(*map(resolve, hosts)):
            # These work already, and one that is added would become the source of connections to it.
            if not address.startswith("127."):
                packed = socket.inet_pton(family, address)
                head = struct.pack("=BBBxI", family, 8 * len(packed), USABLE_AT_ONCE, LOOPBACK_INDEX)
                create(routing, NEW_ADDRESS, head, {LOCAL_ADDRESS: packed})
    finally:
        routing.close()


def resolve(host):  # type: (str) -> set[tuple[int, str]]
    """Returns the addresses of a host, each with its family."""
    try:
        return {(found[0], str(found[4][0]).partition("%")[0]) for found in socket.getaddrinfo(host, None)}
    except (EnvironmentError, UnicodeError):
        return set()


def create(routing, kind, body, attributes):    # type: (socket.socket, int, bytes, dict[int, bytes]) -> None
    """Creates an address or a route, unless it exists or the machine has turned its family off."""
    for name, value in attributes.items():
        body += struct.pack("=HH", 4 + len(value), name) + value
    routing.send(struct.pack("=IHH8x", 16 + len(body), kind, CREATE_AND_ACKNOWLEDGE) + body)
    number = -struct.unpack_from("=16xi", routing.recv(4096))[0]
    if number not in (0, errno.EEXIST, errno.EOPNOTSUPP, errno.EACCES):
        raise OSError(number, "cannot set up loopback: " + os.strerror(number))


def current_network():  # type: () -> int
    """Returns a descriptor for the network namespace of this thread."""
    descriptor = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    close_on_exec(descriptor)
    return descriptor


class Network(object):
    """A new network namespace. Inside `with`, this thread creates sockets and processes there. Then it returns
    to the namespace `home`."""

    def __init__(self, home, host):     # type: (int, str) -> None
        self.home = home
        system("unshare", NEW_NETWORK)
        try:
            set_up_network(host)
            self.namespace = current_network()
        finally:
            self.__exit__()

    def __enter__(self):    # type: () -> None
        system("setns", self.namespace, NEW_NETWORK)

    def __exit__(self, *_):     # type: (object) -> None
        system("setns", self.home, NEW_NETWORK)
