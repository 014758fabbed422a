"""A rate limiter with a token bucket for each key, such as a user or an address.

    chatroom run limiter.py --http 127.0.0.1:8080
"""

from dataclasses import dataclass

import chatroom

BURST = 10
TOKENS_PER_SECOND = 1.0


@dataclass
class Decision:
    allowed: bool
    # Seconds until the bucket has enough tokens for the same request.
    retry_after: float = 0.0


@chatroom.entity(io=False)
class Limiter:
    tokens: float = BURST
    updated: float = 0.0

    def acquire(self, ctx: chatroom.Context, tokens: int = 1) -> Decision:
        if not 1 <= tokens <= BURST:
            raise chatroom.Refused(f"tokens {tokens}: expected 1 to {BURST}")
        available = min(BURST, self.tokens + max(0.0, ctx.now - self.updated) * TOKENS_PER_SECOND)
        if available < tokens:
            return Decision(allowed=False, retry_after=(tokens - available) / TOKENS_PER_SECOND)
        self.tokens, self.updated = available - tokens, ctx.now
        # A full bucket equals a new one, so an idle key needs no storage.
        ctx.after((BURST - self.tokens) / TOKENS_PER_SECOND, name="full").forget()
        return Decision(allowed=True)

    @chatroom.internal
    def forget(self, ctx: chatroom.Context) -> None:
        ctx.delete()
