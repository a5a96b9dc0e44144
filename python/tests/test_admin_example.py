"""The admin service of the example `web-python`."""

import runpy
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from flask.testing import FlaskClient
from patience import PATIENCE, wait_until

from d_engine.testing import Server

ADMIN = Path(__file__).parents[2] / "examples/web-python/admin.py"
# Nothing may expire on a busy machine.
TTL = 3600


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> Iterator[Server]:
    with Server(getattr(request, "param", 1), client_options={"call_timeout": PATIENCE}) as cluster:
        yield cluster


@pytest.fixture
def admin(cluster: Server, monkeypatch: pytest.MonkeyPatch) -> Iterator[FlaskClient]:
    with cluster.client() as client:
        # The same client, but with a timeout that suits a busy machine.
        monkeypatch.setattr("d_engine.Client", lambda: client)
        yield runpy.run_path(str(ADMIN))["web"].test_client()


def test_only_the_current_etag_changes_a_setting(admin: FlaskClient) -> None:
    path = "/settings/greeting"
    assert admin.get(path).status_code == 404
    assert admin.put(path, data="hello").status_code == 428
    first = admin.put(path, data="hello", headers={"If-None-Match": "*"}).headers["ETag"]
    assert admin.put(path, data="again", headers={"If-None-Match": "*"}).status_code == 412
    assert admin.get(path).headers["ETag"] == first

    second = admin.put(path, data="ahoy", headers={"If-Match": first}).headers["ETag"]
    assert admin.put(path, data="stale", headers={"If-Match": first}).status_code == 412
    assert admin.delete(path, headers={"If-Match": first}).status_code == 412
    assert admin.delete(path, headers={"If-Match": '""'}).status_code == 428
    assert admin.delete(path, headers={"If-Match": f'"{2**64}"'}).status_code == 400
    read = admin.get(path)
    assert (read.text, read.headers["ETag"]) == ("ahoy", second)

    assert admin.delete(path, headers={"If-Match": second}).status_code == 204
    assert admin.get(path).status_code == 404


def test_pages_show_one_revision(admin: FlaskClient, cluster: Server) -> None:
    with cluster.client() as client:
        for key in ("settings/a", "settings/b", "settings/c", "visits"):
            client.put(key, "old")
        first = admin.get("/settings?limit=2").get_json()
        client.put("settings/c", "new")
    assert first["settings"] == {"a": "old", "b": "old"}
    assert admin.get(f"/settings?limit=2&cursor={first['cursor']}").json == {"settings": {"c": "old"}, "cursor": None}
    for query in ("limit=0", "limit=-1", "limit=many", "cursor=nonsense"):
        assert admin.get(f"/settings?{query}").status_code == 400


def test_name_with_a_slash_and_value_that_is_not_text_are_served(admin: FlaskClient) -> None:
    assert admin.put("/settings/mail/logo", data=b"\xff", headers={"If-None-Match": "*"}).status_code == 204
    assert admin.get("/settings/mail/logo").data == b"\xff"
    assert admin.get("/settings").get_json()["settings"] == {"mail/logo": "\ufffd"}
    assert admin.get("/locks/partitions/3").json == {"holders": [], "waiters": []}


def test_every_holder_of_a_semaphore_is_shown_as_a_holder(admin: FlaskClient, cluster: Server) -> None:
    assert admin.get("/locks/pool").json == {"holders": [], "waiters": []}
    with ThreadPoolExecutor() as threads, cluster.client() as client:
        held = [client.lock("pool", permits=2, value=name, ttl=TTL) for name in ("ada", "bob")]
        threads.submit(client.lock, "pool", permits=2, value="eve", ttl=TTL)
        wait_until(lambda: admin.get("/locks/pool").get_json()["waiters"] == ["eve"])
        assert admin.get("/locks/pool").get_json()["holders"] == [
            {"who": "ada", "token": held[0].token.revision},
            {"who": "bob", "token": held[1].token.revision},
        ]
        held[0].release()


@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_probe_fails_without_a_quorum_and_recovers(admin: FlaskClient, cluster: Server) -> None:
    wait_until(lambda: admin.get("/ready").status_code == 200)
    followers = {0, 1, 2} - {cluster.leader()}
    for node in followers:
        cluster.kill(node)
    # Until its lease ends, the leader may still confirm reads.
    wait_until(lambda: admin.get("/ready").status_code == 503)
    assert admin.get("/ready").get_json()["reason"]
    cluster.restart(followers.pop())
    wait_until(lambda: admin.get("/ready").json == {"ready": True, "reason": ""})
