"""Runs the gateway with irctest, the public test suite for IRC servers.

From a checkout of irctest, with this folder in PYTHONPATH and the program in PATH:

    pytest --controller irctest_chatroom

With its commit b00c039, 198 cases pass, 306 are skipped, and 154 fail, nearly all because rooms have no
operators, modes, keys, invitations, topics or private messages, and past users are not remembered.
"""

from irctest.basecontrollers import BaseServerController, DirectoryBasedController
from irctest.runner import NotImplementedByController
from irctest.specifications import Capabilities


class ChatroomController(BaseServerController, DirectoryBasedController):
    """A grid of one server, and a gateway in front of it."""

    software_name = "Chatroom"
    # Messages come back through the grid.
    sync_sleep_time = 0.05
    supported_sasl_mechanisms = frozenset()
    supports_sts = False
    capabilities = frozenset(
        [Capabilities.ECHO_MESSAGE, Capabilities.MESSAGE_TAGS, Capabilities.SERVER_TIME]
    )

    def run(self, hostname, port, *, password, ssl, run_services, **others):
        if password or ssl or run_services or any(others.values()):
            raise NotImplementedByController("passwords, TLS, services, websockets")
        self.create_config()
        self.port = port
        _, links = self.get_hostname_and_port()
        _, masters = self.get_hostname_and_port()
        self.proc = self.execute(
            [
                "sh",
                "-c",
                'chatroom serve 0 1 "$2" --base-port "$1" & exec chatroom irc --listen "$3" "$2"',
                "sh",
                str(links),
                str(masters),
                "127.0.0.1:{}".format(port),
            ]
        )


def get_irctest_controller_class():
    return ChatroomController
