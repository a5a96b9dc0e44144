"""Denied requests, credentials, and caches that lose their permission."""

import pickle
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from patience import PATIENCE

import d_engine
from d_engine.testing import Server, _program

Admin = Callable[[str], None]


@pytest.fixture
def server() -> Iterator[Server]:
    with Server() as server:
        yield server


@pytest.fixture
def admin(server: Server, tmp_path: Path) -> Admin:
    """Enables authentication, with `app` allowed to use "a/". Returns a function that runs a command as root."""
    (tmp_path / "password").write_text("sesame\n")

    def admin(command: str) -> None:
        options = ["--endpoints", *server.endpoints, "--timeout", f"{PATIENCE}s", "--user", "root"]
        subprocess.run(
            [_program(), *options, "--password-file", "password", *command.split()], cwd=tmp_path, check=True
        )

    admin("user add root --new-password-file password --role root")
    admin("role add team")
    admin("role grant-permission team readwrite a/ --prefix")
    admin("user add app --new-password-file password --role team")
    admin("auth enable")
    return admin


@pytest.fixture
def app(server: Server, admin: Admin) -> Iterator[d_engine.Client]:
    with d_engine.Client(server.endpoints, user="app:sesame", call_timeout=PATIENCE) as client:
        yield client


def test_denied_request_is_a_permission_error(app: d_engine.Client) -> None:
    with pytest.raises(PermissionError, match='prefix "b/"') as caught:
        app.count(prefix="b/")
    error = pickle.loads(pickle.dumps(caught.value))
    assert isinstance(error, d_engine.PermissionDenied)
    assert isinstance(error, d_engine.FailedPrecondition)
    assert (error.code, error.outcome) == (d_engine.FailedPrecondition.code, "not applied")
    assert "grant" in error.remedy
    assert error.remedy in str(error)


@pytest.mark.usefixtures("admin")
def test_wrong_credentials_are_a_permission_error_without_the_password(server: Server) -> None:
    for user, password in [("app:hunter2", ""), ("app:hunter2", "sesame")]:
        client = d_engine.Client(server.endpoints, user=user, password=password, call_timeout=PATIENCE)
        with client, pytest.raises(PermissionError) as caught:
            client.get("a/key")
        assert isinstance(caught.value, d_engine.Unauthenticated)
        assert "hunter2" not in str(caught.value)


def test_password_file_with_a_second_line_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "entry").write_text("sesame\nlogin: app\n")
    monkeypatch.setenv("D_ENGINE_PASSWORD_FILE", str(tmp_path / "entry"))
    with pytest.raises(ValueError, match="entry has more than one line"):
        d_engine.Client(user="app")


def test_lock_survives_a_password_file_that_is_updated_late(
    server: Server, admin: Admin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "app").write_text("sesame\n")
    (tmp_path / "new").write_text("barley\n")
    monkeypatch.setenv("D_ENGINE_PASSWORD_FILE", str(tmp_path / "app"))
    with d_engine.Client(server.endpoints, user="app", call_timeout=PATIENCE) as app, app.lock("a/l", ttl=600) as lock:
        admin("user passwd app --new-password-file new")
        with pytest.raises(d_engine.DeadlineExceeded):
            lock.lost(timeout=3)
        (tmp_path / "new").replace(tmp_path / "app")
        assert app.count(prefix="a/l/") == 1


def test_cache_raises_while_its_permission_is_revoked(app: d_engine.Client, admin: Admin) -> None:
    app.put("a/key", "old")
    cache = app.cache(prefix="a/")
    changes = cache.watch()
    assert cache.error is None
    # Repeated reads make the cache keep their results.
    for _ in range(3):
        assert (cache["a/key"], list(cache.values())) == (b"old", [b"old"])
    admin("user revoke-role app team")
    admin("kv put a/key new")
    with pytest.raises(d_engine.PermissionDenied):
        cache.wait_for(2**40, timeout=PATIENCE)
    assert cache.state == "ended"
    assert isinstance(cache.error, d_engine.PermissionDenied)
    reads: list[Callable[[], object]] = [lambda: cache["a/key"], lambda: "a/key" in cache, cache.items, cache.__len__]
    for read in reads:
        with pytest.raises(d_engine.PermissionDenied, match="no longer updated"):
            read()
    admin("user grant-role app team")
    assert [event.kv.text for event in changes.next(timeout=PATIENCE)] == ["new"]
    assert (cache.text("a/key"), cache.error) == ("new", None)
