"""Makes this folder the package `chatroom_lab`, so that its modules share no names with a user's. Python 2.7 and 3.

The folder has no __init__.py, because as a package named `lab` it would hide a user's own `lab`.
"""
import os
import sys

__path__ = [os.path.dirname(os.path.abspath(__file__))]     # may be a symbolic link
if sys.version_info < (3,):
    # Python 2 tries a relative import first, and would load this file again as a package within the package.
    sys.modules["chatroom_lab.chatroom_lab"] = None
