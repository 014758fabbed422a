"""The master's paths, time limits and other constants. Python 2.7 and 3."""
import os
import sys

PY2 = sys.version_info[0] == 2
# The folder of master.py, even if its `lab` is a symbolic link to another folder.
HERE = os.path.realpath(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
BINARY = os.path.join(HERE, "target", "release", "chatroom")
SERVER_ONLY = os.path.join(HERE, "target", "lab", "chatroom")    # only a server, of ./build --lab
CHAT_ONLY = os.path.join(HERE, "target", "chat", "chatroom")     # only the chat's server, of ./build --chat

BLANKS = b" \t\r\n\x0b\x0c"
RECV_BYTES = 1 << 18
FIRST_PAUSE = 0.001     # the first pause of a wait without a result, in seconds;
LAST_PAUSE = 0.016      # each further pause is twice as long, up to this,
IDLE_PAUSE = 0.064      # or up to this
LONG_WAIT = 0.25        # after so many seconds, since a grader runs dozens of masters
REPLY_LIMIT = 10.0      # the time limit for a reply with --fail-fast
CRASH_LIMIT = 1.0       # how long `crash` waits for the others to notice
DELIVERY_LIMIT = 1.0    # how long the handout gives a broadcast to arrive
CONNECT_AFTER = 3.0     # how long the courses' masters wait between ./process and their connection
DETACH_LIMIT = 1.0      # how long the master looks for a server that ./process has put in the background
LINGER_LIMIT = 0.5      # how long the processes of a crashed server may outlive its connection
END_LIMIT = 2.0         # how long servers have to end before they are killed
STDERR_LIMIT = 2.0      # how long a write to standard error may take
STOPALL_LIMIT = 10.0    # how long ./stopall may take before it is killed
DISOBEYED = 3           # the exit status after a server did not end when a command told it to
RAISE_AGAIN = 1.0       # signals this soon after the last one count as the same one
WRITE_BYTES = 4096      # a writable pipe takes this many without blocking
MARK = "LAB_MASTER"     # names, in the environment of a server, the master that started it
OPTIONAL = "optional"   # as the option `cuts`: the script uses relays, but can do without
