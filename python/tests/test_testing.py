"""The server for the tests of an application."""

import asyncio

import pytest
from patience import PATIENCE

from d_engine.testing import Server


def test_server_and_its_clients_ignore_the_variables_of_the_application(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("TLS_CA", "USER", "PASSWORD_FILE", "ENDPOINTS", "ONLY_ENDPOINTS", "_TLS__CERT_FILE"):
        monkeypatch.setenv(f"D_ENGINE_{name}", "/nowhere")

    async def read() -> str | None:
        async with server.aio_client(call_timeout=PATIENCE) as client:
            return (await client.get("key")).text

    with Server() as server, server.client(call_timeout=PATIENCE) as client:
        client.put("key", "value")
        assert asyncio.run(read()) == "value"
