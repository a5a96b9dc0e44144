"""The driver of both Python clients for the conformance suite of all languages, tests/conformance.

It executes commands, each a line of JSON, and answers each with its id: `conformance.py blocking` in a thread for each,
`conformance.py aio` in a task for each.
"""

import asyncio
import ctypes
import json
import os
import sys
import threading
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack, asynccontextmanager, nullcontext, suppress
from contextvars import Context, copy_context
from datetime import datetime
from inspect import isawaitable
from types import ModuleType
from typing import Any

import d_engine
import d_engine.aio
from d_engine import op

type Json = dict[str, Any]

OUTCOMES = {"not applied": 1, "applied": 2, "unknown": 3}
BOTH_CAN = [
    "history",
    "jobs",
    "lead",
    "lease_id",
    "namespace",
    "readiness",
    "secrets",
    "update_key",
    "without_session",
    "write_if",
]
RELATIONS = {"equal": "==", "not_equal": "!=", "less": "<", "greater": ">"}


async def done(called: Any) -> Any:
    """The result of a call. The blocking client has returned it already, so then this never suspends."""
    return await called if isawaitable(called) else called


def data(text: str) -> bytes:
    """The bytes of a string in which each character is one byte."""
    return text.encode("latin-1")


def text(data: bytes) -> str:
    return data.decode("latin-1")


def between(args: Json) -> tuple[bytes, bytes | None]:
    return data(args["start"]), data(args["end"]) or None


def to_delete(args: Json) -> Json:
    """The keys of a range deletion. An empty bound stays empty."""
    if "prefix" in args:
        return {"prefix": data(args["prefix"])}
    return {"all": True} if args.get("all") else {"between": (data(args["start"]), data(args["end"]))}


def chosen(args: Json, *names: str) -> Json:
    """Those of the named options that are set."""
    return {name: args[name] for name in names if name in args}


def seconds(args: Json) -> Json:
    return {"ttl": args["ttl_ms"] / 1000} if "ttl_ms" in args else {}


def span(traceparent: str | None) -> AbstractContextManager[object]:
    """Makes a span the current one. OpenTelemetry is imported after the client was first used, or never."""
    if traceparent is None:
        return nullcontext()
    from opentelemetry import propagate, trace

    return trace.use_span(trace.get_current_span(propagate.extract({"traceparent": traceparent})))


def key_value(kv: d_engine.KeyValue | None) -> Json | None:
    if kv is None:
        return None
    return {
        "key": text(kv.key),
        "value": text(kv.value),
        "create_revision": kv.create_revision,
        "mod_revision": kv.mod_revision,
        "version": kv.version,
        "lease": kv.lease or 0,
    }


async def history(client: Any, name: str, args: Json, read: Json) -> Json:
    keys = {by: data(given) for by, given in chosen(args, "key", "prefix").items()}
    options = keys | chosen(args, "after_revision", "limit", "cursor") | read
    if name == "history_page":
        page = await done(client.history_page(**options))
        return changes(page.changes, page.begin) | {"cursor": page.cursor or ""}
    found = client.history(**options)
    every = [change async for change in found] if hasattr(found, "__aiter__") else list(found)
    return changes(every, await done(found.begin()))


def changes(found: list[d_engine.KeyChange], begin: d_engine.HistoryBegin) -> Json:
    listed = [
        {
            "key": text(change.key),
            "revision": change.revision,
            "kv": key_value(change.kv),
            "previous": key_value(change.previous),
            "time_ms": unix_ms(change.time),
            "author": change.author or "",
            "expired": change.expired,
        }
        for change in found
    ]
    return {"changes": listed, "begin": {"revision": begin.revision, "time_ms": unix_ms(begin.time)}}


def deleted(answer: Any) -> Json:
    """The answer to a deletion of one key or of several."""
    previous = answer.previous if isinstance(answer.previous, list) else [answer.previous] if answer.previous else []
    return {"deleted": int(answer.deleted), "previous": [key_value(kv) for kv in previous]}


def result(answer: Any) -> Json:
    """The result of one operation of a transaction."""
    match type(answer).__name__:
        case "PutResponse":
            return {"put": {"previous": key_value(answer.previous), "lease": answer.lease or 0}}
        case "GetResponse":
            return {"get": {"kv": key_value(answer.kv)}}
        case "RangeResponse":
            return {"range": {"kvs": [key_value(kv) for kv in answer.kvs]}}
        case "IncrementResponse":
            return {"increment": {"value": answer.value}}
        case "TxnResponse":
            return {"txn": transaction(answer)}
        case _:
            return {"delete": deleted(answer)}


def transaction(answer: d_engine.TxnResponse) -> Json:
    return {"succeeded": answer.succeeded, "results": [result(one) for one in answer.results]}


def condition(args: Json) -> op.Condition:
    of = next(name for name in ("value", "version", "create_revision", "mod_revision", "lease") if name in args)
    operand = data(args[of]) if of == "value" else args[of]
    compare: Callable[..., op.Condition] = getattr(op, of)
    return compare(data(args["key"]), RELATIONS[args["relation"]], operand)


def operation(args: Json) -> op.Operation:
    ((name, given),) = args.items()
    match name:
        case "put":
            more = chosen(given, "lease", "return_previous") | seconds(given)
            return op.put(data(given["key"]), data(given["value"]), **more)
        case "get":
            return op.get(data(given["key"]))
        case "range":
            return op.range(between=between(given), **chosen(given, "limit", "descending", "keys_only"))
        case "delete":
            return op.delete(data(given["key"]), **chosen(given, "return_previous"))
        case "delete_range":
            return op.delete_range(**to_delete(given), **chosen(given, "return_previous"))
        case "increment":
            return op.increment(data(given["key"]), **chosen(given, "delta", "min", "max"), **seconds(given))
        case _:
            return op.txn(**branches(given))


def branches(args: Json) -> Json:
    return {
        "when": [condition(one) for one in args.get("compare", [])],
        "then": [operation(one) for one in args.get("then", [])],
        "otherwise": [operation(one) for one in args.get("otherwise", [])],
    }


@asynccontextmanager
async def entered(manager: Any) -> AsyncIterator[Any]:
    """A `with` or an `async with` block, as the client needs it."""
    async with AsyncExitStack() as block:
        is_async = type(manager).__module__.startswith("d_engine.aio")
        yield await block.enter_async_context(manager) if is_async else block.enter_context(manager)


class ThreadBlock:
    """A `with` block, which another command ends in another thread."""

    context: Context

    async def begin(self, manager: Any) -> Any:
        """Returns the guard."""
        self._block = ExitStack()
        guard = self._block.enter_context(manager)
        self.context = copy_context()
        return guard

    async def end(self, error: Exception | None = None) -> None:
        """Lets the work return, or raise `error`."""
        with self._block:
            if error:
                raise error


class TaskBlock:
    """An `async with` block in a task of its own. If its work is cancelled, it still waits for `end`."""

    context: Context
    stopped: asyncio.Event
    """Set once the work was cancelled."""

    async def begin(self, manager: Any) -> Any:
        """Returns the guard."""
        loop, self.stopped = asyncio.get_running_loop(), asyncio.Event()
        begun, self._ending = loop.create_future(), loop.create_future()
        self._task = asyncio.create_task(self._work(manager, begun))
        try:
            await asyncio.wait([begun, self._task], return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            self._task.cancel()
        return begun.result() if begun.done() else await self._task

    async def _work(self, manager: Any, begun: asyncio.Future[Any]) -> None:
        async with manager as guard:
            self.context = copy_context()
            begun.set_result(guard)
            try:
                await asyncio.shield(self._ending)
            except asyncio.CancelledError:
                if not guard.loss_reason:
                    raise
                self.stopped.set()
            if error := await self._ending:
                raise error

    async def end(self, error: Exception | None = None) -> None:
        """Lets the work return, or raise `error`."""
        self._ending.set_result(error)
        await self._task


class Driver:
    """Makes the calls."""

    def __init__(self, module: ModuleType, can: list[str]) -> None:
        self.module = module
        self.can = can
        self.clients: dict[str, Any] = {}
        self.opened: dict[int, Any] = {}
        # By guard.
        self.blocks: dict[Any, Any] = {}

    async def acquire(self, called: Any, args: Json) -> Any:
        """The guard of a call. With `block`, it is that of a `with` or `async with` block, which `release` ends."""
        if not args.get("block"):
            return await done(called)
        block = TaskBlock() if self.module is d_engine.aio else ThreadBlock()
        guard = await block.begin(called)
        self.blocks[guard] = block
        return guard

    async def finish(self, run: Any, args: Json) -> None:
        """Ends a run, through the end of a block if it is in one or `block` is set."""
        if run not in self.blocks:
            await self.acquire(run, args)
        if (block := self.blocks.pop(run, None)) is None:
            await done(run.finish(args["error"] if args.get("failed") else None))
            return
        with suppress(EOFError):
            await block.end(EOFError(args["error"]) if args.get("failed") else None)

    async def lead(self, client: Any, args: Json) -> Json:
        """Runs the planned work in each term."""
        terms, is_async = 0, self.module is d_engine.aio

        async def work(leadership: Any) -> bool:
            nonlocal terms
            terms += 1
            await done(client.put(data(args["key"]), str(terms), lease=leadership))
            match args["work"][:terms][-1]:
                case "fail":
                    raise EOFError("planned failure")
                case "finish":
                    return True
                case _:
                    # Work that was told to stop has not finished, even if it says so.
                    with suppress(asyncio.CancelledError):
                        await (asyncio.Event().wait() if is_async else done(leadership.sleep(3600)))
                    return True

        finished, given = False, work if is_async else lambda leadership: at_once(work(leadership))
        with suppress(asyncio.CancelledError):
            finished = await done(client.election(data(args["name"])).lead(data(args["value"]), given, **seconds(args)))
        return {"terms": terms, "finished": bool(finished)}

    async def update_key(self, client: Any, args: Json, timeout: Json) -> Json:
        """Updates a key with the planned function."""
        key, calls, planned = data(args["key"]), 0, EOFError("planned failure")

        async def change(kv: d_engine.KeyValue | None) -> d_engine.Change:
            nonlocal calls
            calls += 1
            if calls <= args.get("interfere", 0):
                await done(client.put(key, "x"))
            match args["work"]:
                case "append":
                    return (kv.value if kv else b"") + data(args.get("value", ""))
                case "delete":
                    return d_engine.DELETE
                case "keep":
                    return d_engine.KEEP
                case _:
                    raise planned

        function = change if self.module is d_engine.aio else lambda kv: at_once(change(kv))
        try:
            answer = await done(client.update(key, function, **seconds(args), **timeout))
        except EOFError as error:
            if error is not planned:
                raise
            return {"revision": 0, "changed": False, "kv": None, "calls": calls}
        return {"revision": answer.revision, "changed": answer.changed, "kv": key_value(answer.kv), "calls": calls}

    def keep(self, resource: Any) -> int:
        """Keeps an open resource, and gives it a handle."""
        handle = len(self.opened) + 1
        self.opened[handle] = resource
        return handle

    def held(self, guard: Any) -> Json:
        """The answer with a lock or a leadership."""
        epoch, revision = guard.token
        return {"handle": self.keep(guard), "epoch": epoch, "revision": revision, "lease": guard.lease}

    async def answer(self, line: Json) -> Json:
        """The answer to a line, or its error."""
        try:
            return {"id": line["id"], "answer": await self.execute(line)}
        except d_engine.Error as error:
            return {"id": line["id"], "error": failure(error)}

    async def execute(self, line: Json) -> Json:
        """Executes a command."""
        args = line["with"]
        match line["do"]:
            case "hello":
                return {"schema": 1, "can": self.can}
            case "open":
                tls = d_engine.Tls(**args["tls"]) if "tls" in args else None
                timeout, sessions = args["call_timeout_ms"] / 1000, not args.get("without_session", False)
                more = chosen(args, "only_endpoints", "user", "password", "password_file", "follow_restore")
                create = self.module.connect if args.get("connect") else self.module.Client
                client = create(*args["endpoints"], call_timeout=timeout, tls=tls, sessions=sessions, **more)
                self.clients[line["client"]] = await done(client)
            case "close" if "namespace" in args:
                async with entered(self.clients[line["client"]].namespace(data(args["namespace"]))):
                    pass
            case "close":
                if "inside" in args:
                    # This thread or task continues the body of that block.
                    for variable, value in self.blocks[self.opened[args["inside"]]].context.items():
                        variable.set(value)
                within = {"timeout": args["within_ms"] / 1000} if "within_ms" in args else {}
                await done(self.clients[line["client"]].close(**within))
            case "stopped":
                await self.blocks[self.opened[args["handle"]]].stopped.wait()
            case "token":
                return tokens(args)
            case "state":
                guard = self.opened[args["handle"]]
                return {"state": guard.loss_reason if guard.state == "lost" else guard.state, "held": guard.is_held}
            case "idle":
                # `PyDLL` does not release the GIL, so no other thread runs Python meanwhile.
                ctypes.PyDLL(None).poll(None, 0, args["ms"])
            case _:
                timeout = line["timeout_ms"] / 1000 or None
                return await self.call(self.clients[line["client"]], line["do"], args, {"timeout": timeout})
        return {}

    async def call(self, client: Any, name: str, args: Json, timeout: Json) -> Json:
        """Makes a call for keys or the cluster."""
        read = chosen(args, "consistency", "min_revision", "revision") | timeout
        match name:
            case "put":
                more = chosen(args, "lease", "return_previous") | seconds(args) | timeout
                with span(args.get("traceparent")):
                    answer = await done(client.put(data(args["key"]), data(args["value"]), **more))
                previous = key_value(answer.previous)
                return {"revision": answer.revision, "previous": previous, "lease": answer.lease or 0}
            case "get":
                answer = await done(client.get(data(args["key"]), **read))
                return {"revision": answer.revision, "kv": key_value(answer.kv)}
            case "get_many":
                answer = await done(client.get_many([data(key) for key in args["keys"]], **read))
                return {"revision": answer.revision, "kvs": [key_value(kv) for kv in answer.kvs]}
            case "get_values":
                answer = await done(client.get_many([data(key) for key in args["keys"]], **read))
                return {"values": [None if value is None else text(value) for value in answer.values]}
            case "range":
                more = chosen(args, "descending", "keys_only") | ({"limit": args["limit"]} if args.get("limit") else {})
                kvs = client.range(between=between(args), **more, **read)
                found = [kv async for kv in kvs] if hasattr(kvs, "__aiter__") else list(kvs)
                return {"kvs": [key_value(kv) for kv in found]}
            case "range_page":
                more = chosen(args, "cursor") | {"limit": args.get("limit") or None}
                page = await done(client.range_page(between=between(args), **more, **read))
                return {"kvs": [key_value(kv) for kv in page.kvs], "cursor": page.cursor or ""}
            case "history" | "history_page":
                return await history(client, name, args, read)
            case "count":
                return {"count": await done(client.count(between=between(args), **read))}
            case "delete" | "delete_range":
                more = chosen(args, "return_previous") | timeout
                if name == "delete":
                    answer = await done(client.delete(data(args["key"]), **more))
                else:
                    answer = await done(client.delete_range(**to_delete(args), **more))
                return {"revision": answer.revision, **deleted(answer)}
            case "compare_and_swap":
                expected = None if args["expected"] is None else data(args["expected"])
                more = chosen(args, "lease") | seconds(args) | timeout
                swap = client.compare_and_swap(data(args["key"]), expected, data(args["value"]), **more)
                return swapped(await done(swap))
            case "put_if":
                more = chosen(args, "if_revision", "if_absent", "lease") | seconds(args) | timeout
                return swapped(await done(client.put(data(args["key"]), data(args["value"]), **more)))
            case "delete_if":
                return swapped(await done(client.delete(data(args["key"]), if_revision=args["if_revision"], **timeout)))
            case "update_key":
                return await self.update_key(client, args, timeout)
            case "readiness":
                answer = await done(client.readiness(**timeout))
                return {"ready": answer.ready, "reason": answer.reason}
            case "lock_status":
                answer = await done(client.lock_status(data(args["name"]), **timeout))
                return {"holders": claimants(answer.holders), "waiters": claimants(answer.waiters)}
            case "jobs":
                return {"jobs": [job(one) for one in await done(client.jobs(args.get("name", ""), **timeout))]}
            case "increment":
                more = chosen(args, "delta", "min", "max") | seconds(args) | timeout
                answer = await done(client.increment(data(args["key"]), **more))
                return {"revision": answer.revision, "value": answer.value}
            case "txn":
                answer = await done(client.txn(**branches(args), **timeout))
                return {"revision": answer.revision, **transaction(answer)}
            case "once":
                more = chosen(args, "label", "overlap", "takeover") | seconds(args) | timeout
                run = await done(client.once(args["name"], args["scheduled_ms"] / 1000, **more))
                if run:
                    await self.acquire(run, args)
                return (self.held(run) if run else {"handle": 0, "lease": 0}) | {
                    "run": last_run(run.record, "" if run else run.reason)
                }
            case "finish":
                await self.finish(self.opened[args["handle"]], args)
                return {}
            case _:
                return await self.last(client, name, args, timeout)

    async def last(self, client: Any, name: str, args: Json, timeout: Json) -> Json:
        """Makes a call for leases, or for resources behind handles."""
        match name:
            case "lease_grant" | "lease_renew":
                if name == "lease_renew":
                    lease = await done(client.renew_lease(args["lease"], **timeout))
                else:
                    lease = await done(client.grant_lease(args["ttl_ms"] / 1000, id=args.get("lease"), **timeout))
                return {"lease": lease.id, "ttl_ms": round(lease.ttl * 1000)}
            case "lease_revoke":
                answer = await done(client.revoke_lease(args["lease"], **timeout))
                return {"revision": answer.revision, "deleted": answer.deleted}
            case "lease_time_to_live":
                lease = await done(client.lease_time_to_live(args["lease"], keys=True, **timeout))
                times = {"ttl_ms": round(lease.ttl * 1000), "remaining_ms": round(lease.remaining * 1000)}
                keys = [text(key) for key in lease.keys]
                return {"lease": lease.id, **times, "key_count": lease.key_count, "keys": keys}
            case "watch":
                only = "puts" if args.get("no_deletes") else "deletes" if args.get("no_puts") else None
                start, previous = args.get("from_revision"), args.get("previous", False)
                opening = client.watch(between=between(args), start=start, previous=previous, only=only, **timeout)
                watch = await done(opening)
                return {"handle": self.keep(watch), "revision": watch.revision}
            case "next":
                update = await done(self.opened[args["handle"]].next(**timeout))
                return {"revision": update.revision, "events": [event(one) for one in update.events]}
            case "keep_lease":
                kept = await self.acquire(client.keep_lease(args["ttl_ms"] / 1000, **timeout), args)
                return {"handle": self.keep(kept), "lease": kept.id, "ttl_ms": round(kept.ttl * 1000)}
            case "lock":
                lock = client.lock_now if args.get("now") else client.semaphore if "permits" in args else client.lock
                more = chosen(args, "permits", "label") | seconds(args) | timeout
                return self.held(await self.acquire(lock(data(args["name"]), **more), args))
            case "campaign":
                election = client.election(data(args["name"]))
                campaign = election.campaign(data(args["value"]), **seconds(args), **timeout)
                return self.held(await self.acquire(campaign, args))
            case "lead":
                return await self.lead(client, args)
            case "leader":
                leader = await done(client.election(data(args["name"])).leader(**timeout))
                if leader is None:
                    return {"present": False, "value": "", "epoch": 0, "revision": 0}
                epoch, revision = leader.token
                return {"present": True, "value": text(leader.value), "epoch": epoch, "revision": revision}
            case "proclaim":
                await done(self.opened[args["handle"]].proclaim(data(args["value"]), **timeout))
            case "lost":
                await done(self.opened[args["handle"]].lost(**timeout))
            case "release":
                guard = self.opened[args["handle"]]
                block = self.blocks.pop(guard, None)
                release = guard.release if hasattr(guard, "release") else guard.close
                await done(block.end() if block else release(**timeout))
            case _:
                return await self.discover(client, name, args, timeout)
        return {}

    async def discover(self, client: Any, name: str, args: Json, timeout: Json) -> Json:
        """Makes a call for registrations and caches."""
        resource: Any = self.opened.get(args.get("handle", 0))
        match name:
            case "register":
                registering = client.register(data(args["key"]), data(args["value"]), **seconds(args), **timeout)
                return {"handle": self.keep(await done(registering))}
            case "update":
                await done(resource.update(data(args["value"])))
            case "wait_registered":
                await done(resource.wait_registered(**timeout))
            case "registration_state":
                state, states = None if "until" in args else resource.state, resource.states()
                while state not in (args.get("until", state), "closed"):
                    state = await anext(states) if hasattr(states, "__anext__") else next(states)
                return {"state": state, "code": error.code if (error := resource.error) else 0}
            case "cache":
                cache = client.cache(between=between(args), **chosen(args, "lazy"), **timeout)
                return {"handle": self.keep(await done(cache))}
            case "cached":
                if args.get("wait"):
                    await done(resource.wait_loaded(**timeout))
                kvs = [resource.kv(data(args["key"]))] if "key" in args else resource.kvs()
                return {"kvs": [key_value(kv) for kv in kvs if kv], "loaded": resource.is_loaded}
            case "watch_cache":
                return {"handle": self.keep(await done(resource.watch()))}
            case _:
                raise d_engine.Unsupported(f"no operation is called {name}", outcome="not applied")
        return {}


def swapped(answer: d_engine.CompareAndSwapResponse) -> Json:
    return {"revision": answer.revision, "succeeded": answer.succeeded, "current": key_value(answer.current)}


def claimants(listed: list[d_engine.LockClaimant]) -> list[Json]:
    return [
        {"key": text(one.key), "lease": one.lease or 0, "permits": one.permits, "description": one.description}
        | one.token._asdict()
        for one in listed
    ]


def unix_ms(time: datetime | None) -> int:
    return round(time.timestamp() * 1000) if time else 0


def job(one: d_engine.Job) -> Json:
    missed = [{"scheduled_ms": unix_ms(run.scheduled), "reason": run.reason} for run in one.missed]
    run = last_run(one.last_run, "")
    return {"name": one.name, "run": run, "last_success_ms": unix_ms(one.last_success), "missed": missed}


def last_run(last: d_engine.RunRecord, skip_reason: str) -> Json:
    times = {"scheduled_ms": last.scheduled, "started_ms": last.started, "ended_ms": last.ended}
    said = {name: unix_ms(time) for name, time in times.items()}
    same = {name: getattr(last, name) for name in ("holder", "attempt", "status", "error")}
    return {**said, **same, "skip_reason": skip_reason, "revision": last.token.revision}


def tokens(args: Json) -> Json:
    """Parses, prints and compares fencing tokens."""
    try:
        token, other = d_engine.FencingToken.parse(args["text"]), d_engine.FencingToken.parse(args["other"])
    except ValueError:
        return {"valid": False, "text": "", "order": 0}
    return {"valid": True, "text": str(token), "order": (token > other) - (token < other)}


def failure(error: d_engine.Error) -> Json:
    outcome, revision = OUTCOMES[error.outcome], error.revision or 0
    cause = error.cause.value if error.cause else 0
    said = {"code": error.code, "cause": cause, "outcome": outcome, "revision": revision, "message": str(error)}
    return {**said, "retryable": error.retryable, "permission_denied": isinstance(error, d_engine.PermissionDenied)}


def event(one: Any) -> Json:
    if isinstance(one, d_engine.Put):
        return {"kind": "put", "kv": key_value(one.kv), "previous": key_value(one.previous)}
    kv = {"key": text(one.key), "mod_revision": one.revision}
    return {"kind": "delete", "kv": kv, "previous": key_value(one.previous)}


saying = threading.Lock()


def say(answer: Json) -> None:
    with saying:
        print(json.dumps(answer), flush=True)


def at_once(answering: Coroutine[Any, Any, Any]) -> Any:
    """The result of a coroutine that never suspends."""
    try:
        answering.send(None)
    except StopIteration as ended:
        return ended.value
    raise AssertionError("a blocking client has nothing to await")


def blocking() -> None:
    driver = Driver(d_engine, ["fork", *BOTH_CAN])
    for said in sys.stdin:
        line = json.loads(said)
        match line["do"]:
            case "exit":
                break
            case "fork":
                # The thread that printed the last response may still hold the lock, and would not exist in the child.
                with saying:
                    child = os.fork()
                if child != 0:
                    say({"id": 0, "answer": {"status": os.waitpid(child, 0)[1]}})
                else:
                    say({"id": line["id"], "answer": {}})
            case _:
                # A daemon thread ends with the program, whatever it waits for.
                answer = threading.Thread(target=lambda line=line: say(at_once(driver.answer(line))), daemon=True)
                answer.start()
    # Python aborts at exit if a daemon thread is in the middle of printing.
    saying.acquire()


async def aio() -> None:
    driver = Driver(d_engine.aio, ["cancel", "stop", *BOTH_CAN])
    calls: dict[int, asyncio.Task[None]] = {}

    async def answer(line: Json) -> None:
        try:
            said = await driver.answer(line)
        except asyncio.CancelledError as cancelled:
            # The cause has the outcome of the call.
            cause = cancelled.__cause__
            assert isinstance(cause, d_engine.Error)
            said = {"id": line["id"], "error": failure(cause)}
        say(said)

    while said := await asyncio.to_thread(sys.stdin.readline):
        line = json.loads(said)
        match line["do"]:
            case "exit":
                return
            case "cancel":
                calls[line["with"]["id"]].cancel()
                say({"id": line["id"], "answer": {}})
            case _:
                calls[line["id"]] = asyncio.create_task(answer(line))


if __name__ == "__main__":
    if sys.argv[1] == "aio":
        asyncio.run(aio())
    else:
        blocking()
