"""The worker of d-engine's blocking client."""

import functools
import itertools
import time

from worker import LONG_TTL, SHORT_TTL, Request, Step, hold, read_each, scan, serve

import d_engine
from d_engine import Put, op

# The scheduled times of a job, from yesterday on.
SCHEDULE = itertools.count(time.time() - 86_400, 0.01)


@functools.cache
def _cached(client: d_engine.Client, prefix: str) -> d_engine.Cache:
    return client.cache(prefix=prefix)


def _receive(watch: d_engine.Watch, events: int) -> None:
    with watch:
        while events > 0:
            events -= scan((e.kv.key, e.kv.value) for e in watch.next() if isinstance(e, Put))


def _follow(cache: d_engine.Cache, revision: int) -> None:
    with cache:
        cache.wait_for(revision)


def _run_once(client: d_engine.Client, name: str) -> None:
    run = client.once(name, next(SCHEDULE))
    if not run:
        raise AssertionError(f"the run was skipped: {run}")
    run.finish()


def _prepare(c: d_engine.Client, r: Request, caller: int) -> Step | None:
    key, value = r.child(caller), bytes(r.size)
    match r.feature:
        case "get":
            return lambda: c.get(key).value
        case "put":
            return lambda: c.put(key, value)
        case "txn":
            keys = r.children()
            return lambda: c.txn(when=[op.missing(r.key)], then=[op.put(key, value) for key in keys])
        case "counter":
            return lambda: c.increment(r.key)
        case "lease":
            return lambda: c.revoke_lease(c.grant_lease(SHORT_TTL).id)
        case "renew":
            return functools.partial(c.renew_lease, c.grant_lease(LONG_TTL).id)
        case "keep":
            return lambda: hold(c.keep_lease(SHORT_TTL))
        case "getmany":
            keys = r.children()
            return lambda: c.get_many(keys).values
        case "count":
            return lambda: r.expect(c.count(prefix=r.key))
        case "list":
            return lambda: r.expect(scan((kv.key, kv.value) for kv in c.range(prefix=r.key)))
        case "history":
            return lambda: r.expect(scan((change.key, change.kv) for change in c.history(r.key)))
        case "catchup":
            return lambda: _receive(c.watch(prefix=r.key, start=r.revision), r.count)
        case "watch":
            return functools.partial(_receive, c.watch(prefix=r.key, start=r.revision), r.count)
        case "cacheupdate":
            return functools.partial(_follow, c.cache(prefix=r.key), r.revision)
        case "cacheload":
            return lambda: hold(c.cache(prefix=r.key))
        case "cacheget":
            return read_each(_cached(c, r.key).get, r.children())
        case "cachescan":
            cache = _cached(c, r.key)
            return lambda: r.expect(scan(cache.items()))
        case "register":
            return lambda: hold(c.register(r.key, value))
        case "once":
            return lambda: _run_once(c, r.key)
        case "lock":
            return lambda: hold(c.lock(r.key))
        case "elect":
            return lambda: hold(c.election(r.key).campaign(value))
        case "semaphore":
            return lambda: hold(c.semaphore(r.key, r.count))
        case _:
            return None


if __name__ == "__main__":
    serve(lambda address: d_engine.Client(address, call_timeout=30), _prepare)
