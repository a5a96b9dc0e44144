"""An admin service for `app.py`: settings with ETags and pages, lock holders, and a readiness probe."""

import atexit

from flask import Flask, request
from flask.typing import ResponseReturnValue

import d_engine

web = Flask(__name__)
client = d_engine.Client()
settings = client.namespace("settings/")
atexit.register(client.close)


@web.get("/settings")
def list_settings() -> ResponseReturnValue:
    """One page. All pages that follow its cursor show the same revision."""
    page = settings.range_page(limit=int(request.args.get("limit", 100)), cursor=request.args.get("cursor"))
    listed = {kv.key.decode(errors="replace"): kv.value.decode(errors="replace") for kv in page.kvs}
    return {"settings": listed, "cursor": page.cursor}


@web.get("/settings/<path:name>")
def read_setting(name: str) -> ResponseReturnValue:
    """The ETag is the revision that last changed the setting."""
    if kv := settings.get(name).kv:
        return kv.value, {"ETag": f'"{kv.mod_revision}"', "Content-Type": "text/plain; charset=utf-8"}
    return {"error": "the setting does not exist"}, 404


@web.route("/settings/<path:name>", methods=["PUT", "DELETE"])
def change_setting(name: str) -> ResponseReturnValue:
    """Requires a condition, so that no operator overwrites a change that they have not seen."""
    # A missing key has the revision 0.
    etag = "0" if request.if_none_match.star_tag else request.headers.get("If-Match", "").strip('"')
    if not etag.isdecimal():
        return {"error": "send the setting's ETag as If-Match, or If-None-Match: * to create it"}, 428
    if request.method == "DELETE":
        if settings.delete(name, if_revision=int(etag)):
            return "", 204
    elif written := settings.put(name, request.get_data(), if_revision=int(etag)):
        return "", 204, {"ETag": f'"{written.revision}"'}
    return {"error": "the setting has changed: read it again"}, 412


@web.get("/locks/<path:name>")
def show_lock(name: str) -> ResponseReturnValue:
    """Shows a lock, a semaphore or an election, such as `reporting` or `scheduler`."""
    status = client.lock_status(name)
    return {
        "holders": [{"who": holder.description, "token": holder.token.revision} for holder in status.holders],
        "waiters": [waiter.description for waiter in status.waiters],
    }


@web.get("/ready")
def ready() -> ResponseReturnValue:
    """Responds within a Kubernetes probe's second, also without a quorum."""
    readiness = client.readiness()
    return {"ready": readiness.ready, "reason": readiness.reason}, 200 if readiness else 503


@web.errorhandler(ValueError)
@web.errorhandler(d_engine.Error)
def failed(error: Exception) -> ResponseReturnValue:
    """A bad limit or cursor is a `ValueError`. The text of any other error says whether a write was applied."""
    return {"error": str(error)}, 400 if isinstance(error, ValueError) else 503
