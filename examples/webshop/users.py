"""Users, and the signed tokens that prove their logins.

A call's arguments are stored, so a password is never one. It comes in a header, the hook hashes it, and the handler
gets only that hash, as its caller:

    curl -X POST $URL/User/ann/challenge | curl -u ann:PASSWORD $URL/User/ann/login -d @-
"""

import base64
import hashlib
import hmac
import os
import re
import time

import chatroom
from chatroom import Context, Refused

MANAGER = "manager"
LOGIN_SECONDS = 12 * 3600


@chatroom.entity
class User:
    salt: bytes = b""
    digest: bytes = b""

    @chatroom.query
    def challenge(self, ctx: Context) -> dict[str, str]:
        """Returns the arguments for `login`."""
        return {"salt": self._salt(ctx.key).hex()}

    def login(self, ctx: Context, salt: str) -> str:
        """Returns a token for the cookie `login`. The first login chooses the password."""
        if not re.fullmatch("[a-z0-9]{1,32}", ctx.key):
            raise Refused("a name has 1 to 32 lower-case letters or digits")
        self.salt = self._salt(ctx.key)
        if salt != self.salt.hex() or not re.fullmatch("[0-9a-f]{128}", ctx.caller):
            raise Refused("log in over HTTP, with the result of `challenge`")
        digest = bytes.fromhex(ctx.caller)
        if ctx.key == MANAGER:
            password = os.environ.get("SHOP_MANAGER_PASSWORD") or os.environ["SHOP_SECRET"]
            self.digest = hash_password(password.encode(), self.salt)
        elif not self.digest:
            self.digest = digest
        if not hmac.compare_digest(digest, self.digest):
            raise Refused("wrong name or password")
        return sign(ctx.key, int(time.time()) + LOGIN_SECONDS)

    @chatroom.internal
    def ordered(self, ctx: Context, order: str) -> None:
        """Tells the user's open pages of a new order."""
        ctx.publish(order)

    def _salt(self, name: str) -> bytes:
        return self.salt or signature(f"salt of {name}")[:16]


def admit_guest(request: chatroom.Request) -> str:
    """Returns the caller of `challenge` or `login`. Refuses other arguments than theirs, before they are stored."""
    if request.handler == "challenge" and not request.arguments:
        return "guest"
    scheme, _, credentials = request.headers.get("Authorization", "").partition(" ")
    if scheme.lower() != "basic" or set(request.arguments) != {"salt"}:
        raise Refused("send the result of `challenge` to `login`, and the password by Basic authentication")
    _, _, password = base64.b64decode(credentials).partition(b":")
    return hash_password(password, bytes.fromhex(request.arguments["salt"])).hex()


def hash_password(password: bytes, salt: bytes) -> bytes:
    return hashlib.scrypt(password, salt=salt, n=2**14, r=8, p=1)


def signature(text: str) -> bytes:
    return hmac.digest(os.environ["SHOP_SECRET"].encode(), text.encode(), "sha256")


def sign(name: str, expiry: int) -> str:
    claim = f"{name}.{expiry}"
    return f"{claim}.{signature(claim).hex()}"


def verify(token: str) -> str:
    """Returns the name in a token that is genuine and has not expired."""
    parts = re.fullmatch(r"([a-z0-9]+)\.([0-9]{1,12})\.[0-9a-f]+", token)
    if not parts or not hmac.compare_digest(token, sign(parts[1], int(parts[2]))) or int(parts[2]) < time.time():
        raise Refused("please log in")
    return parts[1]
