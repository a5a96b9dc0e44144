#!/usr/bin/env python3
"""Service discovery: instances register themselves, and their clients watch.

discovery.py register NAME INSTANCE ADDRESS    stays registered as long as it runs
discovery.py watch NAME                        shows all instances, then every change
"""

import sys
import time
from contextlib import suppress

import d_engine

TTL = 2
"""Seconds after which an instance that has died is removed."""


def register(client: d_engine.Client, name: str, instance: str, address: str) -> None:
    """Keeps an instance registered, until it is cut off from the cluster for longer than its time to live."""
    with client.keep_lease(TTL) as lease:
        client.put(f"services/{name}/{instance}", address, lease=lease.id)
        print(f"registered {instance} at {address}", flush=True)
        lease.lost()


def watch(client: d_engine.Client, name: str, known: set[bytes]) -> None:
    """Prints all instances and every change, until it is cut off for longer than the cluster keeps its history."""
    with client.watch_from_snapshot(prefix=f"services/{name}/") as instances:
        # Only this list shows which instances have gone since the last watch.
        for key in known - {kv.key for kv in instances.kvs}:
            known.discard(key)
            print(f"- {key.decode()}", flush=True)
        for kv in instances.kvs:
            known.add(kv.key)
            print(f"+ {kv.key.decode()} {kv.value.decode()}", flush=True)
        for update in instances:
            for event in update:
                match event:
                    case d_engine.Put(kv):
                        known.add(kv.key)
                        print(f"+ {kv.key.decode()} {kv.value.decode()}", flush=True)
                    case d_engine.Delete(key):
                        known.discard(key)
                        print(f"- {key.decode()}", flush=True)


def run(client: d_engine.Client, known: set[bytes]) -> None:
    """Does what the command line says, and retries after errors until the cluster is restored or replaced."""
    while True:
        try:
            match sys.argv[1:]:
                case ["register", name, instance, address]:
                    register(client, name, instance, address)
                case ["watch", name]:
                    watch(client, name, known)
                case _:
                    sys.exit(__doc__)
        except (d_engine.InvalidArgument, d_engine.Closed):
            # A retry would not help.
            raise
        except d_engine.Error as error:
            print(error, file=sys.stderr)
            time.sleep(1)
            if isinstance(error, d_engine.WrongCluster):
                return


if __name__ == "__main__":
    known: set[bytes] = set()
    with suppress(KeyboardInterrupt):
        while True:
            # A client belongs to one cluster. After a restore, start over with a new client.
            with d_engine.Client() as cluster:
                run(cluster, known)
