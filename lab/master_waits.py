"""Waiting and writing with a deadline. Python 2.7 and 3."""
import errno
import fcntl
import os
import select
import stat
import time

from chatroom_lab.master_constants import FIRST_PAUSE, IDLE_PAUSE, LAST_PAUSE, LONG_WAIT, WRITE_BYTES
from chatroom_lab.master_errors import TimedOut

now = getattr(time, "monotonic", time.time)


def retry_on_eintr(call, *arguments):
    """Returns `call(*arguments)`, repeated while signals interrupt it (Python 2 only)."""
    while True:
        try:
            return call(*arguments)
        except (OSError, IOError, select.error) as error:
            if error.args[0] != errno.EINTR:
                raise


def ready(source, until, mask=select.POLLIN):
    """Waits until a descriptor or socket is ready, and returns which events of `mask` hold. Raises
    TimedOut after `until`. If the source has ended or failed, all of `mask` holds."""
    waiting = select.poll()     # select fails for descriptors from 1024 on
    waiting.register(source, mask)
    while True:
        left = until - now()
        for _, events in retry_on_eintr(waiting.poll, int(max(0, left) * 1000) + (left > 0)):
            return events & mask or mask
        if left <= 0:
            raise TimedOut()


def write(number, data, until):
    """Writes all of `data` to a descriptor. Raises TimedOut if that takes longer than `until`.
    Nothing is buffered, so nothing can fail at exit."""
    data = memoryview(data)
    while len(data):
        ready(number, until, select.POLLOUT)
        try:
            data = data[retry_on_eintr(os.write, number, data[:WRITE_BYTES]):]
        except OSError as error:
            if error.errno not in (errno.EAGAIN, errno.EWOULDBLOCK):
                raise


def standard_error():
    """Returns a descriptor for standard error that never blocks, where that is possible.

    Servers may share the pipe and fill it after we have seen that it is writable. If it is opened
    again, it is nonblocking for us only.
    """
    try:
        if stat.S_ISFIFO(os.fstat(2).st_mode):
            own = os.open("/proc/self/fd/2", os.O_WRONLY | os.O_NONBLOCK)
            fcntl.fcntl(own, fcntl.F_SETFD, fcntl.FD_CLOEXEC)
            return own
    except OSError:
        pass
    return 2


def pause(length):
    """Sleeps for `length` seconds, or less if a signal arrives (Python 2 only)."""
    try:
        time.sleep(max(0, length))
    except IOError as error:
        if error.errno != errno.EINTR:
            raise


def poll(condition, until):
    """Waits for `condition()`, in pauses that double. Returns False after `until`."""
    length = FIRST_PAUSE
    began = now()
    while not condition():
        left = until - now()
        if left <= 0:
            return False
        pause(min(length, left))
        length = min(2 * length, LAST_PAUSE if now() < began + LONG_WAIT else IDLE_PAUSE)
    return True
