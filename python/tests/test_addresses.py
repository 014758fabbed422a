"""Host names with several addresses, of which some are silent."""

from tests.support.clients import KV, Asyncio, Blocking, Service, named, silent

import chatroom


class Addresses:
    def test_silent_addresses_are_passed_over(self):
        for has_tls in [False, True]:
            grid = Service(self, KV, tls=has_tls, count=1)
            name = named(self, silent(self, accepts=False), silent(self), *grid.addresses)
            store = self.client("Store", name, tls=grid.credentials() if has_tls else None)
            self.assertTrue(store.create("a", "1"))

    def test_client_leaves_an_address_that_falls_silent(self):
        grid = Service(self)
        chat = self.client("Chat", named(self, *grid.addresses))
        chat.server()
        grid.stop(0)
        self.assertIn(1, chat.alive())

    def test_silent_address_does_not_hide_a_refusal(self):
        name = named(self, silent(self), *Service(self, KV, tls=True, count=1).addresses)
        self.assertRaises(chatroom.ForbiddenError, self.client("Store", name).server)


class TestBlocking(Addresses, Blocking):
    pass


class TestAsyncio(Addresses, Asyncio):
    pass
