"""Entities are upgraded from the last release, one server or supervisor at a time, under load."""

import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

from tests.support import program, until
from tests.support.releases import TIMEOUT, Grid, released_program

import chatroom


class Customer:
    """Makes one payment after another with its own key, and follows that key's events."""

    def __init__(self, test, grid, first_server):
        servers = grid.addresses[first_server:] + grid.addresses[:first_server]
        self.client = chatroom.Entities(servers, timeout=TIMEOUT)
        test.addCleanup(self.client.close)
        self.key = f"customer-{first_server}"
        self.count = 0
        self.events = []

    def pay(self, number):
        """Odd numbers rely on the client's own retries, and even ones on an idempotency key."""
        key = None if number % 2 else f"order-{number}"
        return self.client.get("Payer", self.key, idempotency_key=key).pay(number=number)

    def run(self, stop):
        with self.client.events("Payer", self.key) as events:
            while not stop.wait(0.2):
                assert self.pay(self.count + 1) == self.count + 1, f"{self.key}: a payment was lost or repeated"
                self.events.append(next(events).value)
                self.count += 1

    def check(self, test):
        numbers = list(range(1, self.count + 1))
        test.assertEqual(self.events, numbers)
        test.assertEqual([self.pay(number) for number in numbers[1::2]], numbers[1::2])
        payer = self.client.get("Payer", self.key)
        until(lambda: min(map(len, payer.read())) >= self.count, "all callbacks and timers have run", TIMEOUT)
        test.assertEqual(payer.read(), [numbers] * 3)
        test.assertEqual(self.client.get("Payee", self.key).read(), numbers)


class TestUpgrade(unittest.TestCase):
    def setUp(self):
        self.old = released_program()
        self.grid = Grid(self, 3)

    def start(self, binaries):
        for number, binary in enumerate(binaries):
            self.grid.serve(number, binary)
        for number, binary in enumerate(binaries):
            self.grid.supervise(number, binary)
        self.grid.await_ready(TIMEOUT)

    def replace_under_load(self, customers, steps):
        stop = threading.Event()
        pool = ThreadPoolExecutor(len(customers))
        runs = [pool.submit(customer.run, stop) for customer in customers]

        def await_payments():
            for customer, run in zip(customers, runs):
                wanted = customer.count + 2
                until(lambda: run.result() if run.done() else customer.count >= wanted, "payments", TIMEOUT)

        try:
            for replace, number, binary in steps:
                await_payments()
                replace(number, binary)
                self.grid.await_ready(TIMEOUT)
            await_payments()
        finally:
            stop.set()
            # After a failure a customer may wait for an event, until its client is closed.
            pool.shutdown(wait=False)
        for run in runs:
            run.result(TIMEOUT)

    def test_nothing_is_lost_or_repeated(self):
        old, new = self.old, program()
        server, supervisor = self.grid.serve, self.grid.supervise
        self.start([old] * 3)
        customers = [Customer(self, self.grid, number) for number in range(3)]
        # This customer's sends wait in their mailbox throughout.
        closed = self.grid.folder / f"{customers[0].key}.closed"
        closed.touch()
        self.replace_under_load(customers, [
            # New supervisors serve old servers.
            (supervisor, 0, new), (supervisor, 1, new), (supervisor, 2, new),
            # A server can go back.
            (server, 0, new), (server, 1, new), (supervisor, 0, old), (server, 0, old), (server, 0, new),
            # Old supervisors serve new servers.
            (supervisor, 1, old), (supervisor, 2, old), (server, 2, new),
            (supervisor, 0, new), (supervisor, 1, new), (supervisor, 2, new),
        ])
        closed.unlink()

        # The format is the same, so the old program must read what the new one has stored.
        self.grid.kill(0, 1, 2)
        for number in range(3):
            server(number, old)
        for customer in customers:
            customer.check(self)

    def test_a_new_grid_of_both_releases_has_entities(self):
        self.start([program(), program(), self.old])
        customers = [Customer(self, self.grid, number) for number in range(3)]
        self.replace_under_load(customers, [])
        for customer in customers:
            customer.check(self)
