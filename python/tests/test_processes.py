"""Processes that fork, end, or are interrupted while they use a client. Each test runs real ones."""

import signal
import subprocess

import pytest
from patience import PATIENCE, wait_until
from programs import ends_well, python

import d_engine


def interrupt_when_two_want(lock: str, process: subprocess.Popen[str]) -> None:
    """Presses Ctrl-C once one client holds a lock and another one waits for it."""
    with d_engine.Client(call_timeout=PATIENCE) as client:
        wait_until(lambda: client.count(prefix=f"{lock}/") == 2)
    process.send_signal(signal.SIGINT)


def test_a_client_needs_no_signal_masks_which_windows_lacks(prefix: str) -> None:
    program = f"""
        import signal
        del signal.pthread_sigmask
        import d_engine
        with d_engine.Client(call_timeout={PATIENCE}) as client:
            print(client.get({prefix!r}).kv)
    """
    assert ends_well(python(program)) == "None\n"


def test_a_fork_before_the_first_client_is_no_fork_at_all(prefix: str) -> None:
    program = f"""
        import os, d_engine
        child = os.fork()
        with d_engine.Client(call_timeout=60) as client:
            client.put("{prefix}" + str(child == 0), "v")
        if child:
            assert os.waitpid(child, 0)[1] == 0
    """
    assert ends_well(python(program)) == ""


@pytest.mark.parametrize(
    "calls",
    [
        "threading.Thread(target=client.lock, args=('exit',), daemon=True).start()",
        "[threading.Thread(target=put, daemon=True).start() for _ in range(8)]",
        "asyncio.new_event_loop().run_until_complete(leave())",
    ],
    ids=["waiting", "busy", "asyncio"],
)
def test_a_process_ends_with_calls_in_flight(calls: str) -> None:
    program = f"""
        import asyncio, threading, d_engine, d_engine.aio
        client = d_engine.Client(call_timeout=60)
        held = client.try_lock("exit")

        def put():
            while True:
                client.put("exit/busy", "v")

        async def leave():
            global task, other
            other = d_engine.aio.Client(call_timeout=60)
            task = asyncio.create_task(other.lock("exit"))
            await asyncio.sleep(0.1)

        {calls}
        threading.Event().wait(0.2)
        print("done")
    """
    for _ in range(3):
        process = python(program)
        printed, complaints = process.communicate(timeout=PATIENCE)
        assert (process.returncode, printed) == (0, "done\n"), complaints
        assert "panicked" not in complaints


def test_ctrl_c_ends_a_call_and_says_what_became_of_it() -> None:
    process = python("""
        import d_engine
        client = d_engine.Client(call_timeout=60)
        with client.lock("interrupted"):
            try:
                client.lock("interrupted", timeout=600)
            except KeyboardInterrupt as interrupt:
                print(repr(interrupt.__cause__.outcome))
        client.put("interrupted", "and it goes on")
    """)
    interrupt_when_two_want("interrupted", process)
    assert ends_well(process) == "'not applied'\n"


def test_a_signal_handler_may_close_the_client_that_waits() -> None:
    process = python("""
        import signal, sys, d_engine
        client = d_engine.Client(call_timeout=60)

        def stop(*_):
            client.close()
            sys.exit()

        signal.signal(signal.SIGINT, stop)
        held = client.lock("stopped", ttl=600)
        client.lock("stopped", ttl=600, timeout=600)
    """)
    interrupt_when_two_want("stopped", process)
    ends_well(process)
    with d_engine.Client(call_timeout=PATIENCE) as client:
        assert client.count(prefix="stopped/") == 0


LEADERS = {
    "exit": """
        import signal, sys, d_engine

        def work(leadership):
            print("leading", flush=True)
            while leadership.sleep(600):
                pass

        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        with d_engine.Client(call_timeout=60) as client:
            client.election("NAME").lead("me", work, ttl=600)
    """,
    "close": """
        import signal, d_engine

        client = d_engine.Client(call_timeout=60)
        signal.signal(signal.SIGTERM, lambda *_: client.close())
        client.election("NAME").lead("me", lambda it: print("leading", flush=True) or it.sleep(600), ttl=600)
    """,
    "asyncio": """
        import asyncio, contextlib, signal, d_engine.aio

        async def work(leadership):
            print("leading", flush=True)
            await asyncio.Event().wait()

        async def main():
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
            async with d_engine.aio.Client(call_timeout=60) as client:
                await client.election("NAME").lead("me", work, ttl=600)

        with contextlib.suppress(asyncio.CancelledError):
            asyncio.run(main())
    """,
}


@pytest.mark.parametrize("stop", LEADERS)
def test_leader_resigns_at_sigterm(client: d_engine.Client, prefix: str, stop: str) -> None:
    process = python(LEADERS[stop].replace("NAME", f"{prefix}boss"))
    assert process.stdout is not None
    assert process.stdout.readline() == "leading\n"
    process.terminate()
    ends_well(process)
    assert client.election("boss").leader() is None


def test_no_thread_outlives_its_client() -> None:
    process = python("""
        import asyncio, threading, time, d_engine, d_engine.aio

        async def use():
            async with d_engine.aio.Client(call_timeout=60) as client:
                await client.get("key")

        with d_engine.Client(call_timeout=60) as client:
            client.get("key")
        print(threading.active_count())
        asyncio.run(use())
        print(threading.active_count())
        d_engine.Client(call_timeout=60).get("key")
        while threading.active_count() > 1:
            time.sleep(0.01)
    """)
    assert ends_well(process) == "1\n1\n"


def test_default_warning_names_its_source_and_key(prefix: str) -> None:
    process = python(f"""
        import d_engine
        with d_engine.Client(call_timeout=60) as client, client.register({prefix!r}, "up") as registration:
            client.put({prefix!r}, "superseded")
            next(state for state in registration.states() if state == "superseded")
    """)
    warning = process.communicate(timeout=PATIENCE)[1]
    assert warning.startswith("d-engine: ")
    assert prefix in warning


def test_log_handler_has_the_signal_mask_of_the_application() -> None:
    """A process that the handler starts inherits it."""
    process = python("""
        import logging, queue, signal, d_engine

        class Handler(logging.Handler):
            def emit(self, record):
                masks.put(signal.pthread_sigmask(signal.SIG_BLOCK, ()))

        masks = queue.Queue()
        logging.basicConfig(level=logging.INFO, handlers=[Handler()])
        signal.pthread_sigmask(signal.SIG_SETMASK, [signal.SIGUSR1])
        with d_engine.Client(call_timeout=60) as client:
            client.put("mask", "")
            assert masks.get() == {signal.SIGUSR1}
    """)
    ends_well(process)


def test_log_thread_leaves_signals_to_the_application() -> None:
    process = python("""
        import os, signal, d_engine

        with d_engine.Client():
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
            os.kill(os.getpid(), signal.SIGTERM)
            signal.sigwait([signal.SIGTERM])
    """)
    ends_well(process)


@pytest.mark.parametrize("close", ["blocking.close()", "asyncio.run(awaiting.close())"])
def test_close_in_an_exit_handler_does_not_wait_for_the_log_thread(close: str) -> None:
    process = python(f"""
        import asyncio, atexit
        # It runs after the handler of d_engine.
        atexit.register(lambda: ({close}, print("closed")))
        import d_engine, d_engine.aio
        d_engine._log._LAST_RECORDS_SECONDS = 3600
        blocking, awaiting = d_engine.Client(), d_engine.aio.Client()
    """)
    assert ends_well(process) == "closed\n"


def test_a_cell_of_a_notebook_can_be_interrupted() -> None:
    """A notebook keeps one loop, and runs each cell in it."""
    process = python("""
        import asyncio, d_engine.aio
        loop = asyncio.new_event_loop()
        client = d_engine.aio.Client(call_timeout=60)
        guard = loop.run_until_complete(client.lock("cell"))
        try:
            loop.run_until_complete(client.lock("cell"))
        except KeyboardInterrupt:
            print("interrupted")
        for task in asyncio.all_tasks(loop):
            task.cancel()
        loop.run_until_complete(guard.release())
        print(loop.run_until_complete(client.put("cell", "v")).revision > 0)
        loop.run_until_complete(client.close())
    """)
    interrupt_when_two_want("cell", process)
    assert ends_well(process) == "interrupted\nTrue\n"


def test_memory_stays_flat() -> None:
    """Ten times as many calls, and ten times as many cancelled ones, take no more memory."""
    process = python("""
        import asyncio, d_engine, d_engine.aio

        def resident():
            with open("/proc/self/statm") as statm:
                return int(statm.read().split()[1]) * 4096

        async def work(calls):
            async with d_engine.aio.Client(call_timeout=60) as client:
                for _ in range(calls // 100):
                    await asyncio.gather(*(client.put("flat", b"x" * 1000) for _ in range(90)))
                    tasks = [asyncio.create_task(client.get("flat")) for _ in range(10)]
                    await asyncio.sleep(0)
                    for task in tasks:
                        task.cancel()
                    await asyncio.gather(*tasks, return_exceptions=True)
            blocking = d_engine.Client(call_timeout=60)
            for _ in range(calls // 10):
                blocking.get("flat")
            blocking.close()

        asyncio.run(work(2_000))
        before = resident()
        asyncio.run(work(20_000))
        print(resident() - before)
    """)
    # The program makes many calls, which takes long on a busy machine.
    assert int(ends_well(process, 10 * PATIENCE)) < 4 << 20
