"""A bank whose transfers are sagas: withdraw, get an outside approval, then credit or refund.

    chatroom run bank.py --http 127.0.0.1:8080

A transfer is posted to $APPROVAL_URL, which approves it with the status 2xx or declines it with 403.
Without that variable, every transfer is approved.
"""

import json
import os
import re
import urllib.error
import urllib.request
from typing import Literal

import chatroom
from chatroom import Context, Refused, Result

MAX_AMOUNT = 1_000_000_000
Outcome = Literal["done", "declined", "timed out"]


@chatroom.entity
class Account:
    balance: int = 0

    @chatroom.query
    def get(self, ctx: Context) -> int:
        return self.balance

    def deposit(self, ctx: Context, amount: int) -> int:
        return self._change(ctx, checked(amount))

    @chatroom.internal
    def withdraw(self, ctx: Context, amount: int) -> int:
        if amount > self.balance:
            raise Refused("insufficient funds")
        return self._change(ctx, -amount)

    def _change(self, ctx: Context, change: int) -> int:
        self.balance += change
        ctx.publish({"change": change, "balance": self.balance})
        return self.balance


@chatroom.entity
class Transfer:
    """The saga. Its key is the transfer's id."""

    status: Literal["new", "withdrawing", "refused", "approving", Outcome] = "new"
    source: str = ""
    target: str = ""
    amount: int = 0
    caller: str = ""

    def start(self, ctx: Context, source: str, target: str, amount: int) -> Outcome:
        if self.status != "new":
            raise Refused("this transfer id is already used")
        self.source, self.target, self.amount = account(source), account(target), checked(amount)
        self.status, self.caller = "withdrawing", ctx.defer()
        ctx.send(Account, source, then=self.withdrawn).withdraw(amount)
        return chatroom.LATER

    def withdrawn(self, ctx: Context, result: Result[int]) -> None:
        if not result.ok:
            self.status = "refused"
            ctx.refuse(self.caller, result.error)
            return
        self.status = "approving"
        ctx.start(approve, then=self.decided)(self.source, self.target, self.amount)

    def decided(self, ctx: Context, result: Result[bool]) -> None:
        self.status = ("done" if result.value else "declined") if result.ok else "timed out"
        self._pay(ctx)

    def paid(self, ctx: Context, result: Result[int]) -> None:
        if result.ok:
            ctx.reply(self.caller, self.status)
        else:
            self._pay(ctx, delay=1)

    def _pay(self, ctx: Context, delay: float = 0) -> None:
        payee = self.target if self.status == "done" else self.source
        ctx.send(Account, payee, delay=delay, then=self.paid).deposit(self.amount)


@chatroom.task(attempts=4, timeout=5, backoff=0.5)
def approve(task: chatroom.Task, source: str, target: str, amount: int) -> bool:
    return post(task.id, {"transfer": task.key, "source": source, "target": target, "amount": amount})


def post(idempotency_key: str, transfer: dict[str, object]) -> bool:
    url = os.environ.get("APPROVAL_URL")
    if not url:
        return True
    headers = {"Content-Type": "application/json", "Idempotency-Key": idempotency_key}
    try:
        with urllib.request.urlopen(urllib.request.Request(url, json.dumps(transfer).encode(), headers), timeout=4):
            return True
    except urllib.error.HTTPError as error:
        if error.code == 403:
            return False
        raise


def account(key: str) -> str:
    """Refuses a name that can't be a key, before any money has moved."""
    if not 0 < len(key.encode()) <= 256 or re.search(r"[\x00-\x1f\x7f-\x9f]", key):
        raise Refused("account: expected 1 to 256 bytes without control characters")
    return key


def checked(amount: int) -> int:
    if not 0 < amount <= MAX_AMOUNT:
        raise Refused(f"amount {amount}: expected 1 to {MAX_AMOUNT}")
    return amount
