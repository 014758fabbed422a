"""A server without links, with the habits of students' solutions: student.py HABIT ARGUMENT... PORT.

It accepts one connection, and prints every command. The habits:

plain    none
frames   sends each reply after its length, and a newline
unended  sends no newline after a reply
clock    prints when the master has connected
lingers  closes its sockets on `crash`, but does not exit
refuses  answers every broadcast with an error
late     answers its first `alive` only together with the next command
java     exits with status 143 on SIGTERM
"""
import os
import signal
import socket
import sys
import time

HABIT, ID, PORT = sys.argv[1], sys.argv[2], int(sys.argv[-1])
REPLIES = {"alive": "alive " + ID, "get": "messages ", "get a": "resp A from-cache", "add a A": "ack done",
           "msg 7 a": "ack 7", "get chatLog": "chatLog a"}


def say(text):
    os.write(1, (text + "\n").encode("ascii"))


def main():
    if HABIT == "java":
        signal.signal(signal.SIGTERM, lambda *_: os._exit(143))
    listener = socket.socket()
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.bind((os.environ.get("CHATROOM_HOST", "127.0.0.1"), PORT))
    listener.listen(1)
    master = listener.accept()[0]
    if HABIT == "clock":
        say("connected at %f" % time.time())
    unsent = ""
    for count, line in enumerate(iter(master.makefile("r").readline, "")):
        command = line.strip()
        say("got " + command)
        if command == "crash" and HABIT != "lingers":
            return
        if command == "crash":
            master.shutdown(socket.SHUT_RDWR)
            break
        reply = REPLIES.get(command, "error no" if HABIT == "refuses" else "")
        if reply:
            unsent += "%d-%s\n" % (len(reply), reply) if HABIT == "frames" else reply + "\n"
        if HABIT == "unended":
            unsent = unsent.rstrip()
        if count or HABIT != "late":
            master.sendall(unsent.encode("ascii"))
            unsent = ""
    time.sleep(60)


if __name__ == "__main__":
    main()
