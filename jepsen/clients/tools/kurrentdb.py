"""Runs the programs that use KurrentDB's clients for Java and Go. Each makes its own assertions."""

import subprocess

from cluster import SOON
from installation import Installation
from jvm import JAVA


def run(installation: Installation, user: str, *program: str) -> str:
    installation.add_user(user, "read,append,consume,delete")
    command = [*program, installation.connection_string("eu", user)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=2 * SOON, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return ", ".join(done.stdout.splitlines())


def java(installation: Installation) -> str:
    return run(installation, "jane", *JAVA, "-cp", "../kurrentdb:../kurrentdb/*", "Tour")


def go(installation: Installation) -> str:
    return run(installation, "gopher", "../tour")
