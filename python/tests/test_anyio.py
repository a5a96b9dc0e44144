"""Blocks are transparent to anyio's cancel scopes, as in the lifespan of a FastAPI application."""

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any

import anyio
import pytest
from patience import PATIENCE, wait_until

import d_engine
from d_engine import aio

TTL = 600

Block = Callable[[aio.Client, Callable[..., Any]], Awaitable[object]]
BLOCKS: dict[str, Block] = {
    "lead": lambda client, work: client.election("held").lead("me", work, ttl=TTL),
    "locked": lambda client, work: client.locked("held", ttl=TTL)(work)(),
}

step: ContextVar[str] = ContextVar("step")


@pytest.mark.parametrize("block", BLOCKS)
def test_cancel_scope_spares_only_shielded_work(client: d_engine.Client, prefix: str, block: str) -> None:
    async def main() -> None:
        async def work(*_: object) -> None:
            try:
                with anyio.CancelScope(shield=True):
                    scope.cancel()
                    await own.put("saved/work", "")
                await anyio.sleep_forever()
            finally:
                with anyio.CancelScope(shield=True):
                    await own.put("saved/cleanup", "")
                await anyio.sleep_forever()

        async with aio.Client(call_timeout=PATIENCE) as whole:
            own = whole.namespace(prefix)
            with anyio.CancelScope() as scope:
                await BLOCKS[block](own, work)
            assert scope.cancelled_caught

    anyio.run(main)
    assert client.count(prefix="saved/") == 2
    wait_until(lambda: client.count(prefix="held/") == 0)


@pytest.mark.parametrize("block", BLOCKS)
def test_work_shares_the_context_of_its_caller(prefix: str, block: str) -> None:
    async def work(*_: object) -> None:
        step.set(f"{step.get()}, inside")

    async def main() -> str:
        step.set("before")
        async with aio.Client(call_timeout=PATIENCE) as whole:
            await BLOCKS[block](whole.namespace(prefix), work)
        return step.get()

    assert anyio.run(main) == "before, inside"
