"""The payment provider. It takes each idempotency key once, so a repeated attempt charges nothing more."""

import json
import os
import urllib.error
import urllib.request
from decimal import Decimal

import chatroom


@chatroom.task(attempts=5, timeout=60, concurrency=50)
def charge(task: chatroom.Task, customer: str, amount: Decimal) -> None:
    if not post("charges", task.id, {"order": task.key, "customer": customer, "amount": str(amount)}):
        raise chatroom.Refused("the card was declined")


@chatroom.task(attempts=100, timeout=60)
def refund(task: chatroom.Task, payment: str) -> None:
    """Voids a payment, whether or not it was made."""
    post("refunds", task.id, {"payment": payment})


def post(path: str, idempotency_key: str, body: dict[str, str]) -> bool:
    """Returns whether the provider has accepted a request."""
    if "PAYMENTS_URL" not in os.environ:
        return True
    url = f"{os.environ['PAYMENTS_URL']}/{path}"
    request = urllib.request.Request(url, json.dumps(body).encode(), {"Idempotency-Key": idempotency_key})
    try:
        urllib.request.urlopen(request, timeout=30).close()
    except urllib.error.HTTPError as error:
        if error.code != 402:
            raise
        return False
    return True
