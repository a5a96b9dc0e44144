"""The jobs of the replicas in Python. `test_schedulers.py` describes what a replica prints and reads."""

import os
import sys
import time

PERIOD: int = int(os.environ.setdefault("JOB_PERIOD", "20"))
"""The seconds between scheduled times, for the replicas in all languages. A very busy machine needs 30."""
JOBS: range = range(6)
IS_STOCK: bool = sys.argv[-1] == "stock"


def say(line: str) -> None:
    # `print` would mix the lines of several threads.
    os.write(1, f"{line}\n".encode())


def work(job: int) -> None:
    say(f"run {job} {time.time()}")
    if job == 0:
        input()
