"""What must be true of the bank. Run `chatroom test bank.py`, or `pytest`."""

import random
import time

import bank
from bank import Account, Transfer

from chatroom import testing

NAMES = ["ann", "bob", "cat"]


@testing.mock("bank.post")
class ApprovalService:
    """Decides once for each idempotency key, sometimes loses its reply, and is often too slow for some transfers."""

    def __init__(self) -> None:
        self.decisions: dict[str, tuple[object, bool]] = {}

    def __call__(self, idempotency_key: str, transfer: dict[str, object]) -> bool:
        _, approved = self.decisions.setdefault(idempotency_key, (transfer["transfer"], random.random() < 0.8))
        if transfer["amount"] == 3 and random.random() < 0.6:
            time.sleep(10)
        if random.random() < 0.2:
            raise TimeoutError("no reply")
        return approved


@testing.workload
def customers(client: testing.Client) -> None:
    source, target = random.choices(NAMES, k=2)
    client.get(Account, source).deposit(random.randint(1, 10))
    client.get(Transfer, f"t{random.randrange(100)}").start(source, target, random.randint(1, 10))


@testing.workload
def careless_customers(client: testing.Client) -> None:
    client.generate()


@testing.invariant(Account)
def no_overdraft(account: Account) -> None:
    assert account.balance >= 0


@testing.at_rest
def money_is_conserved(world: testing.World) -> None:
    deposited = sum(call.arguments["amount"] for call in world.calls(Account, "deposit") if call.ok)
    held = sum(account.balance for account in world.states(Account).values())
    before = sum(account.balance for account in world.start.states(Account).values())
    # The money of a backup's transfers may have been in neither account.
    under_way = sum(transfer.amount for transfer in world.start.states(Transfer).values())
    assert before + deposited <= held <= before + deposited + under_way


@testing.at_rest
def replies_are_true(world: testing.World) -> None:
    done = [call.arguments for call in world.calls(Transfer, "start") if call.value == "done"]
    deposits = [call for call in world.calls(Account, "deposit") if call.ok]
    earlier = world.start.states(Transfer).values()
    for name, account in world.states(Account).items():
        if any(name in (transfer.source, transfer.target) for transfer in earlier):
            continue
        before = world.start.states(Account).get(name, Account())
        deposited = sum(call.arguments["amount"] for call in deposits if call.key == name)
        received = sum(transfer["amount"] for transfer in done if transfer["target"] == name)
        sent = sum(transfer["amount"] for transfer in done if transfer["source"] == name)
        assert account.balance == before.balance + deposited + received - sent


@testing.at_rest
def events_add_up(world: testing.World) -> None:
    for name, account in world.states(Account).items():
        before = world.start.states(Account).get(name, Account())
        events = world.events(Account, name)[len(world.start.events(Account, name)) :]
        assert before.balance + sum(event["change"] for event in events) == account.balance


@testing.at_rest
def approved_once(world: testing.World) -> None:
    decided = world.mock(ApprovalService).decisions.values()
    for key, transfer in world.states(Transfer).items():
        decisions = [approved for subject, approved in decided if subject == key]
        assert len(decisions) <= 1
        # The mock does not know what the real service had decided before a backup.
        is_old = key in world.start.states(Transfer) and not decisions
        assert transfer.status != "done" or decisions == [True] or is_old


def test_bank() -> None:
    testing.simulate(bank.__file__, seeds=20)
