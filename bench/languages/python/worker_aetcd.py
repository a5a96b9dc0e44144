"""The worker of aetcd."""

import functools
from typing import Any

import aetcd  # type: ignore[import-not-found]
from worker import LONG_TTL, RACING_WAITERS_MAX, SHORT_TTL, AsyncStep, Request, scan, serve_async


async def _grant_and_revoke(c: Any) -> None:
    await (await c.lease(SHORT_TTL)).revoke()


async def _list(c: Any, r: Request) -> None:
    r.expect(scan((kv.key, kv.value) for kv in await c.get_prefix(r.key.encode())))


async def _receive(watch: Any, events: int) -> None:
    async for event in watch:
        _ = event.kv.key, event.kv.value
        if (events := events - 1) == 0:
            await watch.cancel()
            return
    raise AssertionError("the watch has ended")


async def _cycle(lock: Any) -> None:
    if not (await lock.acquire(timeout=None) and await lock.release()):
        raise AssertionError("the lock was not held")


async def _prepare(c: Any, r: Request, caller: int) -> AsyncStep | None:
    name, key, value, txn = r.key.encode(), r.child(caller).encode(), bytes(r.size), c.transactions
    match r.feature:
        case "get":
            return lambda: c.get(key)
        case "put":
            return lambda: c.put(key, value)
        case "txn":
            keys = [key.encode() for key in r.children()]
            return lambda: c.transaction([txn.version(name) == 0], [txn.put(key, value) for key in keys], [])
        case "lease":
            return lambda: _grant_and_revoke(c)
        case "renew":
            lease = await c.lease(LONG_TTL)
            return lambda: lease.refresh()
        case "getmany":
            keys = [key.encode() for key in r.children()]
            return lambda: c.transaction([], [txn.get(key) for key in keys], [])
        case "list":
            return lambda: _list(c, r)
        case "watch":
            return functools.partial(_receive, await c.watch_prefix(name, start_revision=r.revision), r.count)
        case "lock" if r.callers <= RACING_WAITERS_MAX:
            return lambda: _cycle(c.lock(name))
        case _:
            return None


async def _connect(address: str) -> Any:
    client = aetcd.Client(*address.split(":"), options={"grpc.max_receive_message_length": -1})
    await client.connect()
    return client


if __name__ == "__main__":
    serve_async(_connect, _prepare)
