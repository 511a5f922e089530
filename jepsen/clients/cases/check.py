"""Tests one installed package against nodes of its own: `check.py python|typescript PORT`.

scripts/clients.sh prepares the current folder, and runs this.
"""
import json
import os
import re
import select
import signal
import sys
from pathlib import Path
from subprocess import check_call, check_output

from cluster import BINARY, SOON, Cluster, running, succeeds
from projections import check_projections, postgres_server
from web import check_sessions, check_webhook

HERE = Path(__file__).parent


def perform(step, cluster, client):
    """Injects a fault, or passes the step on to the client's process. Returns the result."""
    match step["do"]:
        case "start":
            cluster.start(step["region"])
        case "stop":
            cluster.kill(step["region"])
        case "kill":
            cluster.kill_node("eu", 1)
        case "operator":
            flags = cluster.endpoint_flags("eu", cluster.ports["eu"][:1])
            for command in step["runs"]:
                check_output([BINARY, *command.split(), *flags], input="correct hörse".encode(), timeout=SOON)
        case "mute":
            for pipe in cluster.relay.answers:
                pipe.muted = True
        case "break":
            for pipe in cluster.relay.answers:
                pipe.bytes_left = step["bytes"]
        case call:
            if call == "connect":
                step["endpoints"] = cluster.endpoints[step["to"]]
            print(json.dumps(step), file=client.stdin, flush=True)
            assert select.select([client.stdout], [], [], SOON)[0], f"this took too long: {step}"
            return json.loads(client.stdout.readline() or '{"error": "the process has ended"}')
    return {}


def check_cases(cluster, program, steps):
    with running(program, steps) as client:
        for name, case in json.loads((HERE / "cases.json").read_bytes()).items():
            for step in [{"do": "connect", "to": "eu"}, *case]:
                wanted = {"error": None} | step.pop("gives", {})
                result = {"error": None} | perform(step, cluster, client)
                assert wanted.items() <= result.items(), f"{name}: {step} gave {result}, not {wanted}"
            print("ok ", name)
        client.stdin.close()
        assert client.wait(SOON) == 0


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
        ("retries", "a prepare says when it was first sent, and notices a node that does not wait for regions"),
    ]:
        check_output([program, HERE / f"{name}.{extension}"], timeout=SOON)
        print(f"ok  {result}")


def check_sharing() -> None:
    check_output([sys.executable, HERE / "sharing.py"], timeout=SOON)
    print("ok  shared calls, and operations in one call, keep the rules of retries")


def check_typed(program: str, file: Path | str) -> None:
    check_call([program, file], timeout=SOON)
    print("ok  typed events are read as they were written, or are refused")


def main(language, port):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with Cluster(int(port)) as cluster:
        cluster.start("eu", "us")
        if language == "python":
            check_cases(cluster, sys.executable, HERE / "steps.py")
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
            check_cases(cluster, "node", "steps.mjs")
            check_readme(cluster, "node", "readme.mjs")
            check_groups(cluster, "node", "groups.mjs")
            check_slips(cluster, "node", "slips.mjs")
            check_values(cluster, "node", "values.mjs")
            check_with_mocks("node", "mjs")
            check_typed("node", "typed.mjs")
            check_applications(cluster, "node", "applications.mjs")
        check_sessions(cluster, language)


main(*sys.argv[1:])
