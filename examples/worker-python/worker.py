#!/usr/bin/env python3
"""A job that one of many workers does: `worker.py JOB STEPS`.

Start it several times; kill the active one, and another goes on.

The results and the number of steps are in the PostgreSQL that `DATABASE` names. A worker that was suspended, and does
not know yet that another one has taken over, is refused there by its fencing token.
"""

import os
import signal
import sys
from functools import partial

import psycopg

import d_engine

TTL = 2
"""Seconds after the death of a worker until another one takes over."""

# The timeout is TTL: a worker that is suspended in the middle of a step keeps others waiting no longer than that.
PREPARE = """
    SET idle_in_transaction_session_timeout = '2s';
    CREATE TABLE IF NOT EXISTS progress (job text PRIMARY KEY, step integer NOT NULL, token bigint NOT NULL);
    CREATE TABLE IF NOT EXISTS results (job text NOT NULL, worker integer NOT NULL)
"""
BEGIN = """
    INSERT INTO progress VALUES (%(job)s, 0, %(token)s)
    ON CONFLICT (job) DO UPDATE SET token = excluded.token
    WHERE progress.token < excluded.token
    RETURNING step
"""
STEP = """
    UPDATE progress SET step = step + 1
    WHERE job = %(job)s AND token = %(token)s
    RETURNING step
"""
RESULT = "INSERT INTO results VALUES (%(job)s, %(worker)s)"


def work(database: psycopg.Connection, job: str, steps: int, token: d_engine.FencingToken) -> bool:
    """Does the remaining steps of a job; returns false if PostgreSQL knows a later token."""
    claim = {"job": job, "token": token.revision, "worker": os.getpid()}
    row = database.execute(BEGIN, claim).fetchone()
    while row and row[0] < steps:
        # The step is counted and done, or neither. The update locks the row, so a worker that takes over waits for the
        # end.
        with database.transaction():
            row = database.execute(STEP, claim).fetchone()
            if row:
                # The work of a step: all of it over this connection, which must never be idle for as long as TTL.
                database.execute(RESULT, claim)
        if row:
            print(f"{os.getpid()} did step {row[0]}", flush=True)
    return row is not None


def take_turn(job: str, steps: int, leadership: d_engine.Leadership) -> None:
    """Works on the job as the leader. After an exception, `lead` resigns and tries again."""
    try:
        # Connect only now: a connection that has been idle for hours may be dead when it is needed.
        with psycopg.connect(os.environ["DATABASE"], autocommit=True) as database:
            database.execute(PREPARE)
            if not work(database, job, steps, leadership.token):
                raise RuntimeError(f"PostgreSQL knows a later token than {leadership.token}")
    finally:
        if not leadership.is_held:
            print(f"{os.getpid()} was replaced", flush=True)


def main(job: str, steps: int) -> None:
    """Takes turns with other workers until the job is done."""
    signal.signal(signal.SIGTERM, lambda _signal, _frame: sys.exit())
    with d_engine.Client() as client:
        client.election(f"jobs/{job}").lead(str(os.getpid()), partial(take_turn, job, steps), ttl=TTL)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
