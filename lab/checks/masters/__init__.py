"""The master of a checked script, for each lab."""
from chatroom_lab.checks.masters.chain import CheckedChain
from chatroom_lab.checks.masters.chat import CheckedChat
from chatroom_lab.checks.masters.commit import CheckedCommit
from chatroom_lab.checks.masters.paxos import CheckedPaxos

MASTERS = {"chain": CheckedChain, "chat": CheckedChat, "commit": CheckedCommit, "paxos": CheckedPaxos}
