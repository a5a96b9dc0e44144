"""The worker of d-engine's client for asyncio."""

import functools

from worker import LONG_TTL, SHORT_TTL, AsyncStep, Request, hold_async, scan, serve_async
from worker_blocking import SCHEDULE

from d_engine import Put, aio, op


async def _grant_and_revoke(client: aio.Client) -> None:
    await client.revoke_lease((await client.grant_lease(SHORT_TTL)).id)


async def _count(client: aio.Client, r: Request) -> None:
    r.expect(await client.count(prefix=r.key))


async def _list(client: aio.Client, r: Request) -> None:
    r.expect(len([(kv.key, kv.value) async for kv in client.range(prefix=r.key)]))


async def _history(client: aio.Client, r: Request) -> None:
    r.expect(len([change.kv async for change in client.history(r.key)]))


async def _receive(watch: aio.Watch, events: int) -> None:
    async with watch:
        while events > 0:
            events -= scan((e.kv.key, e.kv.value) for e in await watch.next() if isinstance(e, Put))


async def _catch_up(client: aio.Client, r: Request) -> None:
    await _receive(await client.watch(prefix=r.key, start=r.revision), r.count)


async def _run_once(client: aio.Client, name: str) -> None:
    run = await client.once(name, next(SCHEDULE))
    if not run:
        raise AssertionError(f"the run was skipped: {run}")
    await run.finish()


async def _prepare(c: aio.Client, r: Request, caller: int) -> AsyncStep | None:
    key, value = r.child(caller), bytes(r.size)
    match r.feature:
        case "get":
            return lambda: c.get(key)
        case "put":
            return lambda: c.put(key, value)
        case "txn":
            keys = r.children()
            return lambda: c.txn(when=[op.missing(r.key)], then=[op.put(key, value) for key in keys])
        case "counter":
            return lambda: c.increment(r.key)
        case "lease":
            return lambda: _grant_and_revoke(c)
        case "renew":
            return functools.partial(c.renew_lease, (await c.grant_lease(LONG_TTL)).id)
        case "keep":
            return lambda: hold_async(c.keep_lease(SHORT_TTL))
        case "getmany":
            return functools.partial(c.get_many, r.children())
        case "count":
            return lambda: _count(c, r)
        case "list":
            return lambda: _list(c, r)
        case "history":
            return lambda: _history(c, r)
        case "catchup":
            return lambda: _catch_up(c, r)
        case "watch":
            return functools.partial(_receive, await c.watch(prefix=r.key, start=r.revision), r.count)
        case "cacheload":
            return lambda: hold_async(c.cache(prefix=r.key))
        case "register":
            return lambda: hold_async(c.register(r.key, value))
        case "once":
            return lambda: _run_once(c, r.key)
        case "lock":
            return lambda: hold_async(c.lock(r.key))
        case "elect":
            return lambda: hold_async(c.election(r.key).campaign(value))
        case "semaphore":
            return lambda: hold_async(c.semaphore(r.key, r.count))
        case _:
            return None


async def _connect(address: str) -> aio.Client:
    return aio.Client(address, call_timeout=30)


if __name__ == "__main__":
    serve_async(_connect, _prepare)
