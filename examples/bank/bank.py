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
from http.client import HTTPException
from typing import Literal

import chatroom
from chatroom import Context, Refused, Result

APPROVAL_SECONDS = 5
MAX_AMOUNT = 1_000_000_000
Outcome = Literal["done", "declined", "timed out"]


@chatroom.entity
class Account:
    balance: int = 0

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
        ctx.send(Approval, ctx.key, then=self.decided).request(self.source, self.target, self.amount)
        ctx.after(APPROVAL_SECONDS, name="timeout").expire()

    def decided(self, ctx: Context, result: Result[bool]) -> None:
        self._settle(ctx, "done" if result.ok and result.value else "declined")

    @chatroom.internal
    def expire(self, ctx: Context) -> None:
        self._settle(ctx, "timed out")

    def _settle(self, ctx: Context, outcome: Outcome) -> None:
        # An approval can arrive after the timeout has refunded the money.
        if self.status == "approving":
            self.status = outcome
            ctx.cancel("timeout")
            self.pay(ctx)

    @chatroom.internal
    def pay(self, ctx: Context) -> None:
        payee = self.target if self.status == "done" else self.source
        ctx.send(Account, payee, then=self.paid).deposit(self.amount)

    def paid(self, ctx: Context, result: Result[int]) -> None:
        if result.ok:
            ctx.reply(self.caller, self.status)
        else:
            ctx.after(1, name="pay").pay()


@chatroom.entity
class Approval:
    """Waits for the outside service, so that the transfer remains free to handle its timeout."""

    @chatroom.internal
    def request(self, ctx: Context, source: str, target: str, amount: int) -> bool:
        try:
            return approve(ctx.id, {"transfer": ctx.key, "source": source, "target": target, "amount": amount})
        except (OSError, HTTPException) as error:
            raise chatroom.Retry(f"the approval service failed: {error}") from error


def approve(idempotency_key: str, transfer: dict[str, object]) -> bool:
    url = os.environ.get("APPROVAL_URL")
    if not url:
        return True
    headers = {"Content-Type": "application/json", "Idempotency-Key": idempotency_key}
    try:
        with urllib.request.urlopen(urllib.request.Request(url, json.dumps(transfer).encode(), headers), timeout=10):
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
