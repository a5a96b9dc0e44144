"""The worker of kazoo."""

import functools
from typing import Any

from kazoo.client import KazooClient  # type: ignore[import-not-found]
from worker import Request, Step, hold, serve

ANY_VERSION = -1


def _set_all(c: Any, parent: str, children: list[str], value: bytes) -> None:
    txn = c.transaction()
    txn.check(parent, ANY_VERSION)
    for child in children:
        txn.set_data(child, value)
    if isinstance(result := txn.commit()[0], Exception):
        raise result


def _prepare(c: Any, r: Request, caller: int) -> Step | None:
    node, child, value = "/" + r.key.rstrip("/"), r.child(caller), bytes(r.size)
    match r.feature:
        case "get":
            return lambda: c.get(child)
        case "put":
            return lambda: c.set(child, value)
        case "txn":
            return functools.partial(_set_all, c, node, r.children(), value)
        case "counter":
            counter = c.Counter(node)
            return lambda: counter + 1
        case "getmany":
            children = r.children()
            return lambda: [response.get() for response in [c.get_async(child) for child in children]]
        case "count":
            return lambda: r.expect(c.exists(node).numChildren)
        case "register":
            return lambda: c.delete(c.create(node, value, ephemeral=True))
        case "lock":
            return functools.partial(hold, c.Lock(node))
        case "elect":
            return functools.partial(c.Election(node).run, lambda: None)
        case "semaphore":
            return functools.partial(hold, c.Semaphore(node, max_leases=r.count))
        case _:
            return None


def _connect(address: str) -> Any:
    client = KazooClient(address, timeout=30)
    client.start()
    return client


if __name__ == "__main__":
    serve(_connect, _prepare)
