"""Reading ahead finds what single reads would, with few of them."""

import enum
import random
import unittest

from chatroom._entities.read_ahead import AccessPattern, ReadAhead


class Lookups(unittest.TestCase):
    def setUp(self):
        self.pattern = AccessPattern()
        self.stored = {f"{n:04}": str(n) for n in range(2000)}

    def call(self, numbers, max_page=1000, key=str):
        """Checks the items that a call gets, and returns the limits of its reads."""
        limits = []

        def read(_kind, _name, low, high, direction, limit):
            limits.append(int(limit))
            found = [item for item in self.stored.items() if low[1:] <= item[0] <= (high[1:] or "9999")]
            page = sorted(found, reverse=direction == "desc")[: min(int(limit), max_page)]
            return [str(len(found)), *(field for item in page for field in item)]

        items = ReadAhead(read, "items", self.pattern)
        for number in numbers:
            self.assertEqual(items.get(key(f"{number:04}")), self.stored.get(f"{number:04}"))
        return limits

    def test_each_call_sees_the_items_of_its_time(self):
        chance = random.Random(1)
        for _ in range(300):
            self.stored = {f"{n:04}": str(chance.random()) for n in chance.sample(range(60), chance.randrange(60))}
            self.call(chance.choices(range(62), k=chance.randrange(20)), max_page=chance.choice([1, 2, 1000]))

    def test_neighbours_share_a_read_in_either_direction(self):
        for numbers in (range(100, 110), range(110, 100, -1)):
            self.pattern = AccessPattern()
            self.assertEqual([self.call(numbers), self.call(numbers)], [[1, 16], [16]])
        self.assertLess(len(self.call(range(2000))), 10)

    def test_scattered_keys_get_few_pages(self):
        self.call(range(10))
        self.assertEqual([self.call([number]) for number in range(10)][-1], [1])
        self.assertEqual(self.call(range(0, 1000, 100)), [1, 16, 1, 16, 1, 1, 1, 16, 1, 1])

    def test_large_items_are_read_alone(self):
        self.stored = {f"{n:04}": "1" * 5000 for n in range(5, 10)}
        self.assertEqual(self.call(range(10)), [1] * 10)

    def test_a_member_of_a_string_enum_stands_for_its_value(self):
        keys = enum.Enum("Keys", {f"N{n}": f"{n:04}" for n in range(5)}, type=str)
        for numbers in (range(5), range(4, -1, -1)):
            self.call(numbers, key=keys)
