"""Under gevent, every wait lets other greenlets run. A wait that blocked would deadlock these programs."""

import textwrap

import pytest
from programs import ends_well, python

import d_engine


def under_gevent(prefix: str, program: str, patch: str = "patch_all()") -> str:
    """The output of a program whose client is older than the patch, as with `gunicorn --preload`."""
    start = f"""
        import os, gevent, gevent.event, gevent.monkey, d_engine
        whole = d_engine.Client(call_timeout=60)
        client = whole.namespace({prefix!r})
        gevent.monkey.{patch}
    """
    return ends_well(python(textwrap.dedent(start) + textwrap.dedent(program)))


@pytest.mark.parametrize("patch", ["patch_all()", "patch_all(thread=False)"])
def test_greenlets_take_turns_with_a_lock(prefix: str, patch: str) -> None:
    program = """
        def count():
            with client.lock("count", ttl=600):
                value = int(client.get("count").value or 0)
                gevent.sleep(0)
                client.put("count", str(value + 1))

        gevent.joinall([gevent.spawn(count) for _ in range(20)], raise_error=True)
        print(client.get("count").text)
    """
    assert under_gevent(prefix, program, patch) == "20\n"


def test_interrupted_wait_has_an_outcome_and_leaves_the_queue(prefix: str) -> None:
    program = """
        with client.lock("job", ttl=600):
            try:
                with gevent.Timeout(0.1):
                    client.lock("job", ttl=600, timeout=600)
            except gevent.Timeout as timeout:
                print(timeout.__cause__.outcome)
            waiter = gevent.spawn(client.lock, "job", ttl=600)
            gevent.sleep(0.1)
            waiter.kill()
        client.lock("job").release()
        # An idle client keeps no hub running.
        gevent.wait()
    """
    assert under_gevent(prefix, program) == "not applied\n"


def test_close_lets_a_sleeping_leader_end(prefix: str) -> None:
    program = """
        working = gevent.event.Event()

        def work(leadership):
            working.set()
            print(leadership.sleep(600), client.get("last").text)

        leader = gevent.spawn(client.election("boss").lead, "me", work, ttl=600)
        working.wait()
        client.put("last", "request")
        print(whole.close(timeout=600), leader.get())
    """
    assert under_gevent(prefix, program) == "False request\nTrue None\n"


def test_close_in_a_plain_signal_handler_resigns(client: d_engine.Client, prefix: str) -> None:
    program = """
        import signal, sys

        def work(leadership):
            signal.setitimer(signal.ITIMER_REAL, 0.2)
            leadership.sleep(600)
            print("stopped")

        signal.signal(signal.SIGALRM, lambda *_: (whole.close(timeout=600), sys.exit()))
        gevent.spawn(client.election("boss").lead, "me", work, ttl=600)
        gevent.sleep(600)
    """
    assert (under_gevent(prefix, program), client.count()) == ("stopped\n", 0)


def test_forked_worker_loads_its_cache_beside_other_greenlets(prefix: str) -> None:
    program = """
        client.put("key", "value")
        cache, other = client.cache(prefix=""), d_engine.Client()
        if child := os.fork():
            assert os.waitpid(child, 0)[1] == 0
        else:
            readers = [gevent.spawn(cache.text, "key") for _ in range(3)]
            print([reader.get() for reader in readers])
        whole.close()
        other.close()
    """
    assert under_gevent(prefix, program) == "['value', 'value', 'value']\n"


def test_exit_in_a_signal_handler_abandons_a_run(client: d_engine.Client, prefix: str) -> None:
    program = """
        import signal, sys

        gevent.signal_handler(signal.SIGALRM, sys.exit, 0)
        with whole, client.once("job", 1, ttl=600):
            signal.setitimer(signal.ITIMER_REAL, 0.01)
            gevent.sleep(600)
    """
    under_gevent(prefix, program)
    assert client.once("job", 1).record.status == "abandoned"


@pytest.mark.parametrize("patch", ["patch_all()", "patch_all(thread=False)"])
def test_new_client_blocks_no_signal_for_other_greenlets(prefix: str, patch: str) -> None:
    program = """
        import signal

        before, opening = signal.pthread_sigmask(signal.SIG_BLOCK, ()), gevent.spawn(d_engine.Client)
        while not opening.ready():
            gevent.sleep(0)
            assert signal.pthread_sigmask(signal.SIG_BLOCK, ()) == before
        opening.get().close()
    """
    under_gevent(prefix, program, patch)


def test_log_greenlet_ends_quietly_in_a_forked_child(prefix: str) -> None:
    program = """
        other, (reading, writing) = d_engine.Client(), os.pipe()
        if child := os.fork():
            # This wakes the child's copy of the greenlet, and keeps it awake.
            other.close()
            os.write(writing, b"closed")
            assert os.waitpid(child, 0)[1] == 0
        else:
            os.read(reading, 1)
            client.get("key")
    """
    under_gevent(prefix, program)


@pytest.mark.parametrize("patch", ["patch_all()", "patch_all(thread=False)"])
@pytest.mark.parametrize("is_used", [False, True])
def test_exit_handler_closes_the_client(prefix: str, patch: str, is_used: bool) -> None:
    program = f"""
        import atexit

        atexit.register(lambda: print(whole.close(timeout=60)))
        if {is_used}:
            client.get("key")
    """
    assert under_gevent(prefix, program, patch) == "True\n"
