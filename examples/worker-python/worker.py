#!/usr/bin/env python3
"""A job that one of many workers does: `worker.py JOB STEPS`.

Start it several times; kill the active one, and another goes on.

The results and the number of steps are in the PostgreSQL that `DATABASE` names. A worker that was suspended, and does
not know yet that another one has taken over, is refused there by its fencing token.
"""

import os
import sys
import time

import psycopg

import d_engine

TTL = 2
"""Seconds after the death of a worker until another one takes over."""

PAUSE = 1
"""Seconds until a worker tries again."""

TRANSIENT = (
    d_engine.Behind,
    d_engine.DeadlineExceeded,
    d_engine.LeadershipLost,
    d_engine.NotLeader,
    d_engine.ResourceExhausted,
    d_engine.SessionExpired,
    d_engine.Unavailable,
)
"""The errors of a cluster that is unreachable, overloaded or electing a leader."""

# The timeout is TTL: a worker that is suspended in the middle of a step keeps others waiting no longer than that.
PREPARE = """
    SET idle_in_transaction_session_timeout = '2s';
    CREATE TABLE IF NOT EXISTS progress (
        job text PRIMARY KEY, step integer NOT NULL, epoch bigint NOT NULL, revision bigint NOT NULL
    );
    CREATE TABLE IF NOT EXISTS results (job text NOT NULL, worker integer NOT NULL)
"""
BEGIN = """
    INSERT INTO progress VALUES (%(job)s, 0, %(epoch)s, %(revision)s)
    ON CONFLICT (job) DO UPDATE SET epoch = excluded.epoch, revision = excluded.revision
    WHERE (progress.epoch, progress.revision) < (excluded.epoch, excluded.revision)
    RETURNING step
"""
STEP = """
    UPDATE progress SET step = step + 1
    WHERE job = %(job)s AND (epoch, revision) = (%(epoch)s, %(revision)s)
    RETURNING step
"""
RESULT = "INSERT INTO results VALUES (%(job)s, %(worker)s)"


def work(database: psycopg.Connection, job: str, steps: int, token: d_engine.FencingToken) -> bool:
    """Does the remaining steps of a job; returns false if PostgreSQL knows a later token."""
    claim = {"job": job, "epoch": token.epoch, "revision": token.revision, "worker": os.getpid()}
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


def take_turn(client: d_engine.Client, job: str, steps: int) -> bool:
    """Waits for the lock, and works while it is held; returns false if the job is not done."""
    with client.lock(f"jobs/{job}", ttl=TTL) as guard:
        try:
            # Connect only now: a connection that has been idle for hours may be dead when it is needed.
            with psycopg.connect(os.environ["DATABASE"], autocommit=True) as database:
                database.execute(PREPARE)
                if work(database, job, steps, guard.token):
                    return True
            problem = f"PostgreSQL knows a later token than {guard.token}"
        except psycopg.Error as error:
            problem = str(error)
    # The lock was not lost, or the block would have failed.
    print(f"{os.getpid()} tries again: {problem}", file=sys.stderr)
    return False


def main(job: str, steps: int) -> None:
    """Takes turns with other workers until the job is done."""
    with d_engine.Client() as client:
        done = False
        while not done:
            try:
                done = take_turn(client, job, steps)
            except d_engine.LeaseNotFound:
                print(f"{os.getpid()} was replaced", flush=True)
            except TRANSIENT as error:
                print(f"{os.getpid()} tries again: {error}", file=sys.stderr)
            if not done:
                time.sleep(PAUSE)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
