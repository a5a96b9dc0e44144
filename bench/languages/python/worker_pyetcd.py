"""The worker of etcd-sdk-python."""

import uuid
from typing import Any

import pyetcd  # type: ignore[import-not-found]
from worker import LONG_TTL, RACING_WAITERS_MAX, SHORT_TTL, Request, Step, read_each, scan, serve


def _increment(c: Any, key: str) -> None:
    succeeded = False
    while not succeeded:
        value, kv = c.get(key)
        unchanged = c.transactions.mod(key) == (kv.mod_revision if kv else 0)
        succeeded, _ = c.transaction([unchanged], [c.transactions.put(key, str(int(value or 0) + 1))], [])


def _read_versions(c: Any, key: str) -> int:
    count, (_, kv) = 1, c.get(key)
    while kv.version > 1:
        count, (_, kv) = count + 1, c.get(key, revision=kv.mod_revision - 1)
    return count


def _watch(c: Any, r: Request) -> Step:
    responses, cancel = c.watch_prefix_response(r.key, start_revision=r.revision)

    def receive() -> None:
        events = 0
        while events < r.count:
            events += scan((event.key, event.value) for event in next(responses).events)
        cancel()

    return receive


def _load(c: Any, prefix: str) -> dict[bytes, bytes]:
    return {kv.key: kv.value for kv in c.get_prefix_response(prefix).kvs}


def _register(c: Any, key: str, value: bytes) -> None:
    lease = c.lease(SHORT_TTL)
    c.put(key, value, lease)
    lease.revoke()


def _run_once(c: Any, name: str) -> None:
    lease, run = c.lease(SHORT_TTL), f"{name}/{uuid.uuid4()}"
    c.transaction([c.transactions.version(run) == 0], [c.transactions.put(run, "running", lease)], [])
    c.put(run, "done")
    lease.revoke()


def _cycle(lock: Any) -> None:
    if not (lock.acquire(timeout=None) and lock.release()):
        raise AssertionError("the lock was not held")


def _prepare(c: Any, r: Request, caller: int) -> Step | None:
    key, value, txn = r.child(caller), bytes(r.size), c.transactions
    match r.feature:
        case "get":
            return lambda: c.get(key)
        case "put":
            return lambda: c.put(key, value)
        case "txn":
            keys = r.children()
            return lambda: c.transaction([txn.version(r.key) == 0], [txn.put(key, value) for key in keys], [])
        case "counter":
            return lambda: _increment(c, r.key)
        case "lease" | "keep":
            return lambda: c.lease(SHORT_TTL).revoke()
        case "renew":
            lease = c.lease(LONG_TTL)
            return lambda: lease.refresh()
        case "getmany":
            keys = r.children()
            return lambda: c.transaction([], [txn.get(key) for key in keys], [])
        case "count":
            return lambda: r.expect(c.get_prefix_response(r.key, count_only=True).count)
        case "list":
            return lambda: r.expect(scan((kv.key, kv.value) for kv in c.get_prefix_response(r.key).kvs))
        case "history":
            return lambda: r.expect(_read_versions(c, r.key))
        case "catchup":
            return lambda: _watch(c, r)()
        case "watch":
            return _watch(c, r)
        case "cacheload":
            return lambda: _load(c, r.key)
        case "cacheget":
            return read_each(_load(c, r.key).get, [key.encode() for key in r.children()])
        case "cachescan":
            cache = _load(c, r.key)
            return lambda: r.expect(scan(cache.items()))
        case "register":
            return lambda: _register(c, r.key, value)
        case "once":
            return lambda: _run_once(c, r.key)
        case "lock" if r.callers <= RACING_WAITERS_MAX:
            return lambda: _cycle(c.lock(r.key))
        case _:
            return None


def _connect(address: str) -> Any:
    return pyetcd.client(*address.split(":"), grpc_options=[("grpc.max_receive_message_length", -1)])


if __name__ == "__main__":
    serve(_connect, _prepare)
