"""Tests one installed package against nodes of its own: `check.py python|typescript PORT`.

scripts/clients.sh prepares the current folder, and runs this.
"""
import json
import select
import signal
import sqlite3
import sys
from contextlib import closing, contextmanager
from pathlib import Path
from subprocess import PIPE, Popen, check_output

from cluster import BINARY, SOON, Cluster, eventually

HERE = Path(__file__).parent
# Runs a program, and kills it just before its SQL statement number argv[1]. BEGIN and COMMIT count too.
KILLER = """
import itertools, os, runpy, signal, sqlite3, sys
_, fatal, *sys.argv = sys.argv
def connect(path, connect=sqlite3.connect, count=itertools.count(1)):
    db = connect(path)
    db.set_trace_callback(lambda _: next(count) == int(fatal) and os.kill(os.getpid(), signal.SIGKILL))
    return db
sqlite3.connect = connect
runpy.run_path(sys.argv[0])
"""


@contextmanager
def running(*command):
    with Popen(command, stdin=PIPE, stdout=PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def perform(step, cluster, client):
    """Injects a fault, or passes the step on to the client's process. Returns the result."""
    match step["do"]:
        case "start":
            cluster.start(step["region"])
        case "stop":
            cluster.kill(cluster.ports[step["region"]])
        case "kill":
            cluster.kill(cluster.ports["eu"][:1])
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
    """Runs the code of the README, with only its addresses changed. The second run meets the conflict."""
    code = Path(file).read_text().replace("http://127.0.0.1:7101", cluster.endpoints["us"][0])
    Path(file).write_text(code.replace("https://localhost:7101", cluster.endpoints["eu"][0]))
    for wanted in ["5 books\nshelf-1", "placed already"]:
        with running(program, file) as process:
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


def check_projection(cluster):
    from anabranch import Client, event

    # Each event has its own account, so a balance is the number of times that the event was applied. Large
    # events make small batches, so the kills fall before, inside and between transactions.
    accounts = [f"account-{nth:02}" for nth in range(60)]
    with closing(Client(cluster.endpoints["us"], timeout=SOON)) as client:
        for account in accounts:
            client.append([event(account, "Deposited", {"amount": 1, "note": "x" * 100_000})])
    example = [HERE / "../python/examples/projection.py", "balances.db", *cluster.endpoints["us"]]
    for nth in range(20):
        with running(sys.executable, "-c", KILLER, str(5 + nth % 10), *example) as process:
            assert process.wait(SOON) == -signal.SIGKILL

    def balances():
        with closing(sqlite3.connect("balances.db", timeout=SOON)) as db:
            return dict(db.execute("SELECT * FROM balances"))

    assert 0 < len(balances()) < len(accounts), "the kills must fall in the middle of the work"
    with running(sys.executable, *example):
        eventually("the projection has the last event", lambda: accounts[-1] in balances())
    assert balances() == dict.fromkeys(accounts, 1), balances()
    print("ok  the projection was killed 20 times: nothing is missing, nothing counts twice")


def main(language, port):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    cluster = Cluster(int(port))
    try:
        cluster.start("eu", "us")
        if language == "python":
            check_cases(cluster, sys.executable, HERE / "steps.py")
            check_readme(cluster, sys.executable, "readme.py")
            check_groups(cluster, sys.executable, "groups.py")
            check_projection(cluster)
        else:
            check_cases(cluster, "node", "steps.mjs")
            check_readme(cluster, "node", "readme.mjs")
            check_groups(cluster, "node", "groups.mjs")
    finally:
        cluster.kill(list(cluster.running))


main(*sys.argv[1:])
