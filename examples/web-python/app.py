"""A web application with live settings, a loop that only the leader runs, and a Celery task under a lock."""

import atexit
import logging
import os
import threading
from functools import lru_cache

from celery import Celery  # pyright: ignore[reportMissingTypeStubs]
from flask import Flask
from pydantic import BaseModel, Field, ValidationError

import d_engine

TTL = float(os.environ.get("TTL", "10"))
"""Seconds after a crash until another process takes over. An orderly exit hands over at once."""

web = Flask(__name__)
tasks = Celery(__name__, broker="sqla+sqlite:///tasks.db?timeout=60")

# Neither line waits for the cluster. Each forked worker opens both again when it first uses them.
client = d_engine.Client()
stored_settings = client.namespace("settings/").cache(lazy=True)
atexit.register(client.close)


class Settings(BaseModel, frozen=True):
    """Each field is a key below `settings/`."""

    greeting: str = "hello"
    report_seconds: float = Field(default=5, gt=0, le=86400)


def settings() -> Settings:
    """The current settings. Reading them sends no request."""
    return parse(frozenset(stored_settings.items()))


@lru_cache(maxsize=1)
def parse(stored: frozenset[tuple[bytes, bytes]]) -> Settings:
    """Gives an invalid setting its default, so that one typo does not break every replica."""
    values = {key.decode(errors="replace"): value for key, value in stored}
    try:
        return Settings.model_validate(values)
    except ValidationError as invalid:
        for error in invalid.errors():
            name = str(error["loc"][0])
            logging.warning("ignoring the setting %s: %s", name, error["msg"])
            del values[name]
        return Settings.model_validate(values)


@web.get("/")
def greet() -> str:
    """Counts the visit."""
    return f"{settings().greeting}, visitor {client.increment('visits').value}\n"


@web.errorhandler(d_engine.Error)
def unavailable(error: d_engine.Error) -> tuple[str, int]:
    """Responds while the settings have not loaded, or the cluster is down."""
    logging.warning("%s", error)
    return "try again later\n", 503


@tasks.task  # type: ignore[untyped-decorator]
@client.locked("reporting", ttl=TTL)
def report() -> None:
    """Runs on one Celery worker at a time, so an older count does not overwrite a newer one."""
    client.put("report", f"{settings().greeting}: {client.increment('visits', 0).value} visits")


def schedule_reports(leadership: d_engine.Leadership) -> None:
    """Runs on one web worker at a time, until that loses the leadership or exits."""
    stored_settings.wait_loaded()
    while leadership.sleep(settings().report_seconds):
        tasks.send_task("app.report")  # pyright: ignore[reportUnknownMemberType]


def start_scheduler() -> None:
    """Makes this process a candidate. At exit, closing the client stops the loop and resigns."""
    election = client.election("scheduler")
    threading.Thread(target=lambda: election.lead(str(os.getpid()), schedule_reports, ttl=TTL), daemon=True).start()
