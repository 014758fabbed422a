"""Users, and the signed tokens that prove their logins."""

import hashlib
import hmac
import os
import re
import secrets
import time

import chatroom
from chatroom import Context, Refused

MANAGER = "manager"
LOGIN_SECONDS = 12 * 3600


@chatroom.entity
class User:
    salt: bytes = b""
    digest: bytes = b""

    def login(self, ctx: Context, password: str) -> str:
        """Returns a token for the cookie `login`. The first login chooses the password."""
        if not re.fullmatch("[a-z0-9]{1,32}", ctx.key):
            raise Refused("a name has 1 to 32 lower-case letters or digits")
        if not self.salt:
            self.salt = secrets.token_bytes(16)
            self.digest = self._hash(os.environ["SHOP_SECRET"] if ctx.key == MANAGER else password)
        if not hmac.compare_digest(self._hash(password), self.digest):
            raise Refused("wrong name or password")
        return sign(ctx.key, int(time.time()) + LOGIN_SECONDS)

    @chatroom.internal
    def ordered(self, ctx: Context, order: str) -> None:
        """Tells the user's open pages of a new order."""
        ctx.publish(order)

    def _hash(self, password: str) -> bytes:
        return hashlib.scrypt(password.encode(), salt=self.salt, n=2**14, r=8, p=1)


def sign(name: str, expiry: int) -> str:
    claim = f"{name}.{expiry}"
    return f"{claim}.{hmac.digest(os.environ['SHOP_SECRET'].encode(), claim.encode(), 'sha256').hex()}"


def verify(token: str) -> str:
    """Returns the name in a token that is genuine and has not expired."""
    parts = re.fullmatch(r"([a-z0-9]+)\.([0-9]{1,12})\.[0-9a-f]+", token)
    if not parts or not hmac.compare_digest(token, sign(parts[1], int(parts[2]))) or int(parts[2]) < time.time():
        raise Refused("please log in")
    return parts[1]
