"""Tests one installed package against nodes of its own: `check.py python|typescript PORT`.

scripts/clients.sh prepares the current folder, and runs this.
"""
import os
import re
import signal
import sys
from pathlib import Path
from subprocess import check_call, check_output

from cluster import BINARY, SOON, Cluster, Regions, running, succeeds
from projections import check_projections, postgres_server
from web import check_sessions, check_webhook

HERE = Path(__file__).parent


def check_readme(cluster, program, file):
    """Runs the code of the README, with only its addresses changed.

    The second run meets the conflict. It names no authority, and finds it among the system's.
    """
    code = Path(file).read_text().replace("http://127.0.0.1:7101", cluster.endpoints["us"][0])
    code = code.replace("http://127.0.0.1:7201", cluster.endpoints["us"][0])
    Path(file).write_text(code.replace("https://localhost:7101", cluster.endpoints["eu"][0]))
    bare, removed = re.subn(r'ca[=:][^,]*"ca.pem"[^,]*, ', "", Path(file).read_text())
    assert removed == 1
    Path(f"bare-{file}").write_text(bare)
    system = os.environ | {"SSL_CERT_FILE": "ca.pem", "NODE_OPTIONS": "--use-openssl-ca"}
    system.pop("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", None)
    for wanted, name, env in [("5 books\nshelf-1", file, None), ("placed already", f"bare-{file}", system)]:
        with running(program, name, env=env) as process:
            output, _ = process.communicate(timeout=SOON)
            assert process.returncode == 0 and wanted in output, output
    print("ok  the code of the README runs")


def check_groups(cluster, program, file):
    """Runs two members in turn. The first one stops while `Late` is on its way, and must give it back."""
    endpoint = cluster.endpoints["us"][0]
    lines = check_output([program, HERE / file, endpoint], text=True, timeout=SOON).splitlines()
    first = ["Slow 1", "Fails 1", "Fails 2", "Bad 1", "Output 1", "SETTLED", "left"]
    assert lines == [*first, "EXISTS", "UNKNOWN", "Late 1", "Made"], lines
    group = check_output([BINARY, "groups", "describe", "jobs", "--endpoint", endpoint], text=True, timeout=SOON)
    assert all(each in group for each in ["2 parked", "lag: 0 events", "Error: no luck", "Park: no use"]), group
    print("ok  a member of a group reports, retries, parks, appends once and leaves")


def check_slips(cluster: Cluster, program: str, file: str) -> None:
    check_output([program, HERE / file, cluster.endpoints["us"][0]], timeout=SOON)
    print("ok  slips are errors, and no event is settled before its handler has run")


def check_values(cluster: Cluster, program: str, file: str) -> None:
    endpoint = cluster.endpoints["us"][0]
    check_output([program, HERE / file, endpoint], timeout=SOON)
    for command, works in [
        ("create wage --category wage --from savepoint:tills", False),
        ("create wage --category wage", True),
        ("reset wage savepoint:tills", False),
        ("create till --category till", True),
        ("reset till savepoint:tills", True),
    ]:
        assert succeeds("groups", *command.split(), "--endpoint", endpoint) == works, command
    print("ok  aggregates have every digit, and a savepoint knows its subscription")


def check_applications(cluster: Cluster, program: str, file: Path | str) -> None:
    for verb in ["append", "read", "delete", "consume"]:
        cluster.must("eu", "access", "allow", "apps", verb, "*")
    cluster.must("eu", "access", "assign", "app", "apps")
    cluster.must("eu", "access", "password", "app", input="correct horse")
    cluster.must("eu", "homes", "declare", "alarm", "us", "--wait")
    # Each region puts its own event first.
    for here, there in [("eu", "us"), ("us", "eu")]:
        cluster.kill(there)
        cluster.start(here)
        cluster.must(here, "append", "state-4", "Sold")
    cluster.start("eu")
    with postgres_server() as folder:
        check_output([program, file, folder, *cluster.endpoints["us"], *cluster.endpoints["eu"]], timeout=3 * SOON)
    print("ok  typed events, cached states, delayed retries, and projections into SQLite and PostgreSQL")


def check_with_mocks(program: str, extension: str) -> None:
    for name, result in [
        ("sessions", "large session tokens are combined in time"),
        ("retries", "a prepare says when it was first sent"),
    ]:
        check_output([program, HERE / f"{name}.{extension}"], timeout=SOON)
        print(f"ok  {result}")


def check_sharing() -> None:
    check_output([sys.executable, HERE / "sharing.py"], timeout=SOON)
    print("ok  shared calls, and operations in one call, keep the rules of retries")


def check_typed(program: str, file: Path | str) -> None:
    check_call([program, file], timeout=SOON)
    print("ok  typed events are read as they were written, or are refused")


def check_conditions(program: str, scripts: list[str], port: int) -> None:
    """Runs scripts against regions of their own, which have no access control."""
    with Regions("pair", port, sizes={"eu": 1, "us": 1}) as cluster:
        cluster.start(*cluster.ports)
        cluster.accept_conflicts()
        # A home can be declared only when the regions have found each other.
        cluster.must("eu", "append", "settle-1", "Settled", "--regions=2", f"--within={min(SOON, 60)}")
        eu, us = cluster.ports["eu"][0], cluster.ports["us"][0]
        endpoints = [f"http://127.0.0.1:{each}" for each in (eu, us, eu + 3)]
        for script in scripts:
            check_call([program, HERE / script, *endpoints], timeout=3 * SOON)
            print("ok ", script)


def main(language, port):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    if language == "python":
        check_conditions(sys.executable, ["dcb.py", "dcb_recorder.py"], int(port))
    else:
        check_conditions("node", ["dcb.mjs"], int(port))
    with Cluster(int(port)) as cluster:
        cluster.start("eu", "us")
        cluster.accept_conflicts()
        if language == "python":
            check_readme(cluster, sys.executable, "readme.py")
            check_groups(cluster, sys.executable, "groups.py")
            check_slips(cluster, sys.executable, "slips.py")
            check_values(cluster, sys.executable, "values.py")
            check_with_mocks(sys.executable, "py")
            check_sharing()
            check_typed(sys.executable, HERE / "typed.py")
            check_projections(cluster.endpoints["us"][0])
            check_applications(cluster, sys.executable, HERE / "applications.py")
            check_webhook(cluster)
        else:
            check_readme(cluster, "node", "readme.mjs")
            check_groups(cluster, "node", "groups.mjs")
            check_slips(cluster, "node", "slips.mjs")
            check_values(cluster, "node", "values.mjs")
            check_with_mocks("node", "mjs")
            check_typed("node", "typed.mjs")
            check_applications(cluster, "node", "applications.mjs")
        check_sessions(cluster, language)


main(*sys.argv[1:])
