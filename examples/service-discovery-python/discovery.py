#!/usr/bin/env python3
"""Service discovery: instances register themselves, and their clients watch.

discovery.py register NAME INSTANCE ADDRESS    stays registered as long as it runs
discovery.py watch NAME                        shows all instances, then every change
"""

import sys
from contextlib import suppress

import d_engine

TTL = 2
"""Seconds after which an instance that has died is removed."""


def register(client: d_engine.Client, key: str, address: str) -> None:
    """Keeps an instance registered, and prints each state of its registration."""
    with client.register(key, address, ttl=TTL) as registration:
        for state in registration.states():
            print(f"{key}: {registration.error or state}", flush=True)


def watch(client: d_engine.Client, prefix: str) -> None:
    """Prints all instances and then every change. It waits for a cluster that is down."""
    with client.cache(prefix=prefix, lazy=True) as instances, instances.watch() as changes:
        for kv in changes.kvs:
            print(f"+ {kv.key.decode()} {kv.text}", flush=True)
        for update in changes:
            for event in update:
                match event:
                    case d_engine.Put(kv):
                        print(f"+ {kv.key.decode()} {kv.text}", flush=True)
                    case d_engine.Delete(key):
                        print(f"- {key.decode()}", flush=True)


if __name__ == "__main__":
    with suppress(KeyboardInterrupt), d_engine.Client(follow_restore=True) as cluster:
        match sys.argv[1:]:
            case ["register", name, instance, address]:
                register(cluster, f"services/{name}/{instance}", address)
            case ["watch", name]:
                watch(cluster, f"services/{name}/")
            case _:
                sys.exit(__doc__)
