"""A replica of a Flask application with a rate limit."""

import sys
from concurrent.futures import ThreadPoolExecutor

from flask import Flask
from flask_limiter import Limiter

import d_engine.limits  # noqa: F401

app = Flask(__name__)
app.config.update(RATELIMIT_STORAGE_URI="d-engine://", RATELIMIT_STORAGE_OPTIONS={"call_timeout": 60})
app.add_url_rule("/", "index", lambda: "hello")
limiter = Limiter(lambda: "alice", app=app, default_limits=["275/month"], strategy=sys.argv[1], headers_enabled=True)

with ThreadPoolExecutor(50) as pool:
    for _ in sys.stdin:
        statuses = list(pool.map(lambda _: app.test_client().get("/").status_code, range(50)))
        print(statuses.count(200) if set(statuses) <= {200, 429} else statuses)
