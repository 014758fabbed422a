"""The master of a checked script, for each lab."""
from checks.masters.chain import CheckedChain
from checks.masters.chat import CheckedChat
from checks.masters.commit import CheckedCommit
from checks.masters.paxos import CheckedPaxos

MASTERS = {"chain": CheckedChain, "chat": CheckedChat, "commit": CheckedCommit, "paxos": CheckedPaxos}
