"""What must be true of the rate limiter. Run `chatroom test limiter.py`, or `pytest`."""

import limiter
from limiter import BURST, TOKENS_PER_SECOND, Limiter

from chatroom import testing


@testing.invariant(Limiter)
def tokens_fit_the_bucket(bucket: Limiter) -> None:
    assert 0 <= bucket.tokens <= BURST


@testing.at_rest
def denials_say_how_long_to_wait(world: testing.World) -> None:
    for call in world.calls(Limiter, "acquire"):
        if call.ok and not call.value.allowed:
            assert 0 < call.value.retry_after <= call.arguments["tokens"] / TOKENS_PER_SECOND


@testing.at_rest
def idle_keys_are_forgotten(world: testing.World) -> None:
    stored = list(world.states(Limiter))
    assert not stored


def test_limiter() -> None:
    testing.simulate(limiter.__file__, seeds=20)
