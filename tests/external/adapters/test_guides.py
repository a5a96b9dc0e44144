"""The adapters' examples in the guides run as they are printed."""

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from processes import CLASSPATH, NODE, ROOT, Command, Process, build_go, java

from d_engine.testing import Server


def test_examples_run(d_engine_server: Server, tmp_path: Path) -> None:
    pages = "".join((ROOT / "docs/guides" / page).read_text() for page in ("run-once.md", "counters.md"))

    def example(heading: str, file: str) -> Path:
        blocks = pages.split(f"# {heading}\n")[1].split("```")[1::2]
        block = next(block for block in blocks if not block.startswith("sh\n"))
        (tmp_path / file).write_text(block.partition("\n")[2])
        return tmp_path / file

    (tmp_path / "node_modules").mkdir()
    (tmp_path / "node_modules/d-engine").symlink_to(NODE)
    (tmp_path / "node_modules/node-cron").symlink_to(ROOT / "node/node_modules/node-cron")
    subprocess.run(["javac", "-proc:none", "-cp", CLASSPATH, example("ShedLock", "Reports.java")], check=True)
    example("Celery beat", "reports.py")
    # The task runs in the scheduler's process, so that no worker is needed.
    beat = "app.conf.update(task_always_eager=True, worker_redirect_stdouts=False); app.start(['beat'])"
    in_directory: Command = ["env", "-C", tmp_path, "CELERY_BROKER_URL=memory://", sys.executable, "-c"]
    example("Flask-Limiter and SlowAPI", "web.py")
    requests = "print([app.test_client().get('/').status_code for _ in range(3)])"
    expected: list[tuple[Command, str]] = [
        ([build_go(example("gocron", "main.go"), tmp_path / "main")], "report sent"),
        ([sys.executable, example("From an application", "recipe.py")], "running with token"),
        ([sys.executable, example("APScheduler", "scheduled.py")], "report sent"),
        ([*in_directory, f"from reports import app; {beat}"], "report sent"),
        (["node", example("node-cron", "cron.mjs")], "report sent"),
        (java("Reports", f"{tmp_path}:{CLASSPATH}"), "report sent"),
        ([*in_directory, f"from web import app; {requests}"], "[200, 200, 429]"),
        (["node", example("rate-limiter-flexible", "limiter.mjs")], "99 requests left"),
    ]
    with ExitStack() as stack:
        started = [(stack.enter_context(Process(command, d_engine_server)), line) for command, line in expected]
        for process, line in started:
            process.expect(line)
