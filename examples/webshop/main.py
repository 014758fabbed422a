"""A shop with logins, orders that may wait days for approval, and a daily report.

    SHOP_SECRET=... SHOP_MANAGER_PASSWORD=... chatroom run webshop/main.py --http 8080 --static webshop/static

The secret signs the logins. The password is that of the user `manager`, and defaults to the secret. Payments are
posted to $PAYMENTS_URL. Without that variable, every payment succeeds.
"""

import chatroom

from .orders import Order
from .reports import Sales
from .stock import Stock
from .users import MANAGER, User, admit_guest, verify

__all__ = ["Order", "Sales", "Stock", "User"]


@chatroom.authorize
def authorize(request: chatroom.Request) -> str:
    if request.type == "User" and request.handler in ("challenge", "login"):
        return admit_guest(request)
    user = verify(request.cookies.get("login", ""))
    # A user's own keys are the name, and for orders the name, a slash and any text.
    owner = request.where.get("owner") if request.action == "find" else request.key.partition("/")[0]
    is_own = request.type in ("User", "Order") and owner == user and request.handler != "decide"
    if not (is_own or user == MANAGER):
        raise chatroom.Refused("that is not yours")
    return user
