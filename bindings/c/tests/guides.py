"""Runs every block of the guides for C, Kotlin, Java and Swift, which share the C library.

    guides.py write LANGUAGE FILE     writes all blocks of docs/guides/LANGUAGE.md as one program
    guides.py run LANGUAGE COMMAND    runs the compiled program, and checks what each block does

xtask compiles the program in between, and sets D_ENGINE_PROGRAM and D_ENGINE_ENDPOINTS. The program runs the blocks
whose numbers it reads from its standard input, so that a guide needs one compilation and few processes.
"""

import os
import random
import re
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TIMEOUT = 300
"""Seconds that one process may take on a busy machine."""

GIVEN = {"jobs/1": "queued", "settings/theme": "dark", "seats/taken": "not a number"}
"""The keys that exist before the blocks run."""


def cli(*arguments: str) -> str:
    """Runs a command of d-engine. A command that asks for a password gets "secret"."""
    command = [os.environ["D_ENGINE_PROGRAM"], *arguments]
    return subprocess.check_output(command, input="secret", text=True).strip()


def kv(*arguments: str) -> str:
    """Sends a request to the server of the blocks."""
    return cli(f"--timeout={TIMEOUT}s", "kv", *arguments)


Step = str | signal.Signals | Callable[[], object]
"""The pattern of the next line that a block prints, a signal that ends its process, or a check that must be truthy."""

DONE = "the block has returned"
SKIP = "skip lines up to the next pattern"
SECURE = "Install and connect 2"
LEADING = r"sending, with the fencing token \d+"
LOCKED = r"writing, with the fencing token \d+"
CHANGES: list[Step] = [
    lambda: kv("put", "jobs/1", "done"),
    "written jobs/1 done",
    lambda: kv("delete", "jobs/1"),
    "deleted jobs/1",
    signal.SIGKILL,
]
HISTORY: list[Step] = [
    r"deleted at 2\d{3}-\S+Z by unknown",
    r"4 at 2\d{3}-\S+Z by unknown",
    r"complete after revision \d+",
    DONE,
]
COMMON: dict[str, list[Step]] = {
    "Install and connect 1": ["hello", DONE, lambda: "hello" in kv("get", "greeting")],
    SECURE: [DONE, lambda: "EUR" in as_admin("kv", "get", "billing/currency")],
    "Read, write and list 1": ["admin", "null|missing", "users/ada admin", "users/bob guest", DONE],
    "Change a value safely 1": ["ada is the owner", "bob is the owner", "1", DONE],
    "Follow changes 1": ["found jobs/1 queued", *CHANGES],
    "Follow changes 2": ["dark", DONE],
    "Register a service 1": ["services/api/node1 is at 10.0.0.1:80", DONE],
    "Hold a lock 1": [LOCKED, "saved", DONE],
    "Lead 1": [LEADING, signal.SIGTERM],
    "Handle errors 1": ["not booked, and safe to repeat: .+", DONE],
    "Test your application 1": [SKIP, DONE],
}
STEPS: dict[str, dict[str, list[Step]]] = {
    "c": COMMON
    | {
        "Read, write and list 1": ["admin", "users/ada admin", DONE],
        "Read, write and list 2": ["users/ada", DONE],
        "Change a value safely 2": ["order 1", DONE],
        "Register a service 2": [DONE],
        "Hold a lock 2": ["held by .+", DONE],
        "Lead 2": ["no leader", DONE],
        "Handle errors 1": ["not booked, and safe to repeat: .+", "the block has failed with 20"],
        "Tracing 1": [DONE],
    },
    "kotlin": COMMON | {"Change a value safely 2": ["true", "false", DONE], "Read the history of a key 1": HISTORY},
    "java": COMMON
    | {
        "Change a value safely 2": ["true", "false", DONE],
        "Follow changes 1": [DONE, *CHANGES],
        # The listener prints on its own thread, so the last two lines come in any order.
        "Follow changes 2": ["dark", *[f"settings/theme has changed|{DONE}"] * 2],
        "Read the history of a key 1": HISTORY,
        "Spring 1": [
            SKIP,
            *[f"{LEADING}|{DONE}"] * 2,
            lambda: any("services/web/" in kv("range", "--keys-only") for _ in range(1000)),
            signal.SIGTERM,
        ],
        "Spring 2": [SKIP, DONE],
    },
    "swift": COMMON
    | {
        "Change a value safely 2": ["one more line", "true false", DONE],
        "Read the history of a key 1": HISTORY,
        # On a busy machine, the probe may time out.
        "Check readiness, locks and jobs 1": ["ready|not ready: .+", r"held by \[\] with 0 waiting", DONE],
        "Tracing 1": [DONE],
    },
}
"""The steps of each block, by its heading and its position below that."""

PROGRAMS = {
    "c": """
#include <stdio.h>
IMPORTS
static d_engine_client *client;
BLOCKS
int main(void) {
    setvbuf(stdout, NULL, _IOLBF, 0);
    d_engine_client_options options = {.size = sizeof options, .call_timeout_ms = 60000};
    if (d_engine_client_new(&options, &client, NULL) != D_ENGINE_OK) return 1;
    int (*blocks[])(void) = {CALLS};
    for (int number; scanf("%d", &number) == 1;) {
        int code = blocks[number]();
        if (code == D_ENGINE_OK) puts("the block has returned");
        else printf("the block has failed with %d\\n", code);
    }
    d_engine_client_free(client);
}
""",
    "kotlin": """
IMPORTS
val client = Client { callTimeout = 60.seconds }
BLOCKS
suspend fun main() {
    val blocks = listOf<suspend () -> Unit>(CALLS)
    while (true) {
        blocks[readlnOrNull()?.toInt() ?: break]()
        println("the block has returned")
    }
}
fun test(tests: Class<*>) {
    val selector = org.junit.platform.engine.discovery.DiscoverySelectors.selectClass(tests)
    val request = org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder.request().selectors(selector).build()
    val listener = org.junit.platform.launcher.listeners.SummaryGeneratingListener()
    org.junit.platform.launcher.core.LauncherFactory.create().execute(request, listener)
    listener.summary.failures.forEach { throw it.exception }
    check(listener.summary.testsSucceededCount > 0) { "no test has run" }
}
""",
    "java": """
package guide;
IMPORTS
import static org.junit.jupiter.api.Assertions.*;
import dengine.spring.*;
import dengine.testing.*;
import java.nio.file.Path;
import java.time.Duration;
import java.util.*;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.*;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.launcher.core.*;
import org.junit.platform.launcher.listeners.SummaryGeneratingListener;
import org.springframework.beans.factory.annotation.*;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.annotation.Bean;
import org.springframework.test.context.*;
BLOCKS
class Guide {
    static final DEngineClient client = DEngineClient.builder().callTimeout(Duration.ofMinutes(1)).build();
    public static void main(String[] arguments) throws Throwable {
        // Spring's threads would keep the process running.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        List<org.junit.jupiter.api.function.Executable> blocks = List.of(CALLS);
        for (var numbers = new Scanner(System.in); numbers.hasNextInt();) {
            blocks.get(numbers.nextInt()).execute();
            System.out.println("the block has returned");
        }
    }
    static void test(Class<?> tests) throws Throwable {
        var selector = DiscoverySelectors.selectClass(tests);
        var request = LauncherDiscoveryRequestBuilder.request().selectors(selector).build();
        var listener = new SummaryGeneratingListener();
        LauncherFactory.create().execute(request, listener);
        for (var failure : listener.getSummary().getFailures()) throw failure.getException();
        assertTrue(listener.getSummary().getTestsSucceededCount() > 0, "no test has run");
    }
}
""",
    "swift": """
IMPORTS
/// Shadows the standard function, which would buffer its output in a pipe.
func print(_ items: Any..., separator: String = " ", terminator: String = "\\n") {
    FileHandle.standardOutput.write(Data((items.map { "\\($0)" }.joined(separator: separator) + terminator).utf8))
}
let client = try Client(callTimeout: .seconds(60))
BLOCKS
let blocks: [@MainActor () async throws -> Void] = [CALLS]
while let number = readLine().flatMap({ Int($0) }) {
    try await blocks[number]()
    print("the block has returned")
}
func test() async {
    let status: CInt = await Testing.__swiftPMEntryPoint()
    precondition(status == 0, "the test has failed")
}
""",
}
"""What surrounds the blocks. A block that creates no client uses the global one."""

SECURE_ADDRESS = {
    "c": 'getenv("SECURE_ADDRESS")',
    "kotlin": 'System.getenv("SECURE_ADDRESS")',
    "java": 'System.getenv("SECURE_ADDRESS")',
    "swift": 'ProcessInfo.processInfo.environment["SECURE_ADDRESS"]!',
}
IMPORT = re.compile(r"^(?:import|#include) .*\n", re.M)
MANIFEST = "// swift-tools-version"


def guide_of(language: str) -> str:
    """The text of a language's guide."""
    return (ROOT / f"docs/guides/{language}.md").read_text()


def fenced(language: str, text: str) -> list[str]:
    """The blocks of one language in a text."""
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.M | re.S)


def blocks(language: str, guide: str) -> dict[str, str]:
    """The blocks of a guide by their names in `STEPS`, except for Swift's package manifest."""
    found = {}
    for section in re.split(r"^##+ ", guide, flags=re.M):
        heading = section.partition("\n")[0]
        codes = [code for code in fenced(language, section) if not code.startswith(MANIFEST)]
        found |= {f"{heading} {position}": code for position, code in enumerate(codes, 1)}
    if set(found) != set(STEPS[language]):
        sys.exit(f"{language}.md has the blocks\n{list(found)}\nbut {__file__} has steps for\n{list(STEPS[language])}")
    return found


def wrap(language: str, name: str, code: str) -> tuple[str, str]:
    """The declarations of a block, and a function without arguments that runs it."""
    declared = re.search(r"^class (\w+)", code, re.M)
    match language:
        case "c" if "int main(" in code:
            return code.replace("int main(", f"static int {name}("), name
        case "c":
            return f"static int {name}(void) {{\n{code}}}\n", name
        case "kotlin" if declared:
            return code, f"{{ test({declared[1]}::class.java) }}"
        case "kotlin" if "fun main(" in code:
            return code.replace("fun main(", f"fun {name}("), f"{{ {name}() }}"
        case "kotlin":
            return f"suspend fun {name}() {{\n{code}}}\n", f"{{ {name}() }}"
        case "java" if declared and "@Test" in code:
            return code, f"() -> test({declared[1]}.class)"
        case "java" if declared:
            return code, f"() -> {declared[1]}.main(arguments)"
        case "java":
            return "", f"() -> {{\n{code}}}"
        case "swift" if "@Test" in code:
            return code, "test"
        case _:
            return f"@MainActor func {name}() async throws {{\n{code}}}\n", name


def write(language: str, file: Path) -> None:
    """Writes the program, and for Swift also the guide's manifest, as package/Package.swift beside it."""
    guide = guide_of(language)
    codes = blocks(language, guide)
    codes[SECURE] = codes[SECURE].replace('"db1.example.org:9081"', SECURE_ADDRESS[language])
    if SECURE_ADDRESS[language] not in codes[SECURE]:
        sys.exit(f'{language}.md: the block "{SECURE}" must connect to "db1.example.org:9081"')
    wrapped = [wrap(language, f"block{number}", IMPORT.sub("", code)) for number, code in enumerate(codes.values())]
    parts = {
        "IMPORTS": "".join(dict.fromkeys(IMPORT.findall("".join(codes.values())))),
        "BLOCKS": "\n".join(declarations for declarations, _ in wrapped),
        "CALLS": ",\n".join(call for _, call in wrapped),
    }
    file.write_text(re.sub("|".join(parts), lambda part: parts[part[0]], PROGRAMS[language]))
    if language == "swift":
        [manifest] = [code for code in fenced(language, guide) if code.startswith(MANIFEST)]
        (file.parent / "package").mkdir(exist_ok=True)
        (file.parent / "package/Package.swift").write_text(manifest.replace("/path/to/d-engine", str(ROOT)))


@contextmanager
def running(command: list[str], log: Path) -> Iterator[subprocess.Popen[str]]:
    """A process that is killed at the end of the block, or if it hangs. Its standard error goes to `log`."""
    pipe = subprocess.PIPE
    with (
        log.open("w") as errors,
        subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=errors, text=True) as process,
    ):
        watchdog = threading.Timer(TIMEOUT, process.kill)
        watchdog.start()
        try:
            yield process
        finally:
            watchdog.cancel()
            process.kill()


def as_admin(*arguments: str) -> str:
    """Runs a command against the secure server."""
    tls = ["--tls-ca=admin/peer-ca.pem", "--tls-cert=admin/cert.pem", "--tls-key=admin/key.pem"]
    return cli(f"--endpoints={os.environ['SECURE_ADDRESS']}", f"--timeout={TIMEOUT}s", *tls, *arguments)


@contextmanager
def secure_server() -> Iterator[None]:
    """Runs a server with mutual TLS and authentication at SECURE_ADDRESS, with its files in the current directory."""
    cli("init", os.environ["SECURE_ADDRESS"], "--dir", ".")
    cli("cert", "client", "billing", "--dir", ".")
    cli("member", "new-cluster", "--data-dir", "n1/data")
    config = Path("n1/node.toml").resolve()
    config.write_text(config.read_text().partition("[monitoring]")[0])  # Its port may be taken.
    with running([os.environ["D_ENGINE_PROGRAM"], "server", "--config", str(config)], Path("server.log")):
        as_admin("user", "add", "root", "--no-password", "--role", "root")
        as_admin("user", "add", "billing", "--new-password-file", "-", "--role", "root")
        as_admin("auth", "enable")
        yield


def free_address() -> str:
    """On Linux, it has a loopback address of its own, so that no other process takes the port meanwhile."""
    host = f"127.{random.randint(1, 254)}.{random.randint(0, 255)}.1" if sys.platform == "linux" else "127.0.0.1"
    with socket.create_server((host, 0)) as listener:
        return f"{host}:{listener.getsockname()[1]}"


def candidates() -> int:
    """The number of keys that wait for, or hold, the leadership of the guides."""
    return kv("range", "--keys-only").count("reminders")


class Failure(Exception):
    """A block has not done what its steps say."""


def follow(language: str, steps: list[Step], process: subprocess.Popen[str], log: Path) -> None:
    """Takes the steps of the block that the process has begun."""
    assert process.stdin
    assert process.stdout
    for previous, step in zip([None, *steps], steps, strict=False):
        if step is signal.SIGKILL:
            process.kill()
            process.wait()
        elif step is signal.SIGTERM:
            before = candidates()
            process.terminate()
            process.stdin.close()
            # The TTL is ten seconds, so the key is gone by now only if the leader has resigned.
            found = process.wait(), before, candidates(), "Exception" in log.read_text()
            if found != (143 if language in ("java", "kotlin") else 0, 1, 0, False):
                raise Failure(f"SIGTERM: (exit code, candidates before, candidates after, exception logged) is {found}")
        elif callable(step):
            if not step():
                raise Failure(f"the check in line {step.__code__.co_firstlineno} has failed")
        elif step != SKIP:
            while not re.fullmatch(step, (line := process.stdout.readline()).rstrip()):
                if previous != SKIP or not line:
                    raise Failure(f"it printed {line!r} instead of {step!r}")


def run(language: str, command: list[str]) -> None:
    """Runs each block, in the current directory."""
    os.environ |= {
        "SECURE_ADDRESS": free_address(),
        "BILLING_PASSWORD": "secret",
        # For Spring Boot.
        "STORE_ENDPOINTS": os.environ["D_ENGINE_ENDPOINTS"],
        "SERVER_ADDRESS": "127.0.0.1",
        "SERVER_PORT": "0",
    }
    for key, value in GIVEN.items():
        kv("put", key, value)
    cli(f"--timeout={TIMEOUT}s", "history", "keep", "config/", "--for", "90d")
    process, log = None, Path("program.log")
    with secure_server(), ExitStack() as processes:
        for number, name in enumerate(blocks(language, guide_of(language))):
            if process is None or process.poll() is not None:
                process = processes.enter_context(running(command, log))
            print(number, file=process.stdin, flush=True)
            try:
                follow(language, STEPS[language][name], process, log)
            except Failure as failure:
                sys.exit(f'{log.read_text()}\ndocs/guides/{language}.md, block "{name}": {failure}')
    print(f"the {len(STEPS[language])} blocks of docs/guides/{language}.md do what the guide says")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["write", language, file]:
            write(language, Path(file))
        case ["run", language, *command]:
            # The Swift compiler's system sees no other temporary directory.
            with tempfile.TemporaryDirectory(prefix="d-engine-", dir="/tmp") as directory:
                os.chdir(directory)
                run(language, command)
        case _:
            sys.exit(__doc__)
