"""The start program of ../README.md, whose first argument is the library. It imports only what that library needs."""

import sys

LIBRARY, ADDRESS, KEY, CA, USER, PASSWORD = [*sys.argv[1:], "", "", ""][:6]
HOST, PORT = ADDRESS.split(":")


def _wait() -> None:
    print("ready", flush=True)
    sys.stdin.read()


def _blocking() -> None:
    import d_engine

    with d_engine.Client(ADDRESS, tls=d_engine.Tls(ca_file=CA) if CA else None, user=USER, password=PASSWORD) as client:
        client.get(KEY)
        _wait()


def _aio() -> None:
    import asyncio

    from d_engine import Tls, aio

    async def main() -> None:
        async with aio.Client(ADDRESS, tls=Tls(ca_file=CA) if CA else None, user=USER, password=PASSWORD) as client:
            await client.get(KEY)
            await asyncio.to_thread(_wait)

    asyncio.run(main())


def _pyetcd() -> None:
    import pyetcd  # type: ignore[import-not-found]

    with pyetcd.client(HOST, PORT, ca_cert=CA or None, user=USER or None, password=PASSWORD or None) as client:
        client.get(KEY)
        _wait()


def _aetcd() -> None:
    import asyncio

    import aetcd  # type: ignore[import-not-found]

    async def main() -> None:
        async with aetcd.Client(HOST, PORT) as client:
            await client.get(KEY.encode())
            await asyncio.to_thread(_wait)

    if CA:
        print("unsupported")
    else:
        asyncio.run(main())


def _kazoo() -> None:
    from kazoo.client import KazooClient  # type: ignore[import-not-found]

    client = KazooClient(ADDRESS)
    client.start()
    client.exists(KEY)
    _wait()


if __name__ == "__main__":
    {"blocking": _blocking, "aio": _aio, "pyetcd": _pyetcd, "aetcd": _aetcd, "kazoo": _kazoo}[LIBRARY]()
