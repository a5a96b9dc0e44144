"""Runs small programs in processes of their own."""

import subprocess
import sys
import textwrap

from patience import PATIENCE


def python(program: str) -> subprocess.Popen[str]:
    """Starts a program, which finds the server through the environment."""
    # A fork warns of any thread, including those of the library.
    command = [sys.executable, "-W", "ignore:This process:DeprecationWarning", "-c", textwrap.dedent(program)]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def ends_well(process: subprocess.Popen[str], patience: int = PATIENCE) -> str:
    """The output of a program; fails if there was any on standard error."""
    try:
        printed, complaints = process.communicate(timeout=patience)
    finally:
        process.kill()
    assert (process.returncode, complaints) == (0, ""), complaints
    return printed
