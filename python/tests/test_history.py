"""What is specific to Python about the history of keys. The conformance suite tests the rest."""

import asyncio
import subprocess
from datetime import UTC

import pytest
from patience import PATIENCE

import d_engine
import d_engine.aio
from d_engine.testing import Server, _program


def test_a_kept_change_has_a_time_in_utc(client: d_engine.Client, prefix: str, d_engine_server: Server) -> None:
    cli = [_program(), "--endpoints", ",".join(d_engine_server.endpoints), "--timeout", "60s"]
    subprocess.run([*cli, "history", "keep", prefix, "--for", "1d"], check=True)
    client.put("key", "né")
    history = client.history("key")
    change, begin = next(history), history.begin()
    assert (change.key, change.text, change.author) == (b"key", "né", None)
    assert change.time is not None
    assert change.time.tzinfo is UTC
    assert begin.time is not None
    assert begin.time <= change.time


def test_a_history_without_keys_or_with_a_limit_of_0_is_rejected(client: d_engine.Client) -> None:
    with pytest.raises(TypeError, match="prefix="):
        list(client.history(None))
    with pytest.raises(ValueError, match="limit"):
        client.history_page("key", limit=0)


def test_asking_for_the_begin_neither_skips_nor_repeats_a_change(client: d_engine.Client, prefix: str) -> None:
    for value in "ab":
        client.put("key", value)

    async def read() -> list[str | None]:
        async with d_engine.aio.Client(call_timeout=PATIENCE) as whole:
            history = whole.namespace(prefix).history("key")
            await asyncio.gather(history.begin(), history.begin())
            return [change.text async for change in history]

    assert asyncio.run(read()) == ["b", "a"]
