"""Starts three regions, and runs `Check.java` against them. `scripts/flink.sh` compiles it, and passes the class path.

The Java program decides when a region dies. It prints a line such as `kill eu`, and waits for an answer.
"""
import json
import subprocess
import sys
import threading
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[2] / "jepsen/clients/kafka"))
from cluster import SOON, Cluster, eventually

CHECKS = ["client", "billing", "source"]
FIRST_PORT = 21340
# With one node, a kill leaves nothing of a region but its disk.
SIZES = {"eu": 1, "us": 1, "asia": 1}


def append(cluster, region, category, start, end):
    """Appends events whose payloads are the numbers from `start` to before `end`."""
    events = (
        {"region": region, "time": number, "stream": f"{category}-{number % 50}", "type": "Placed", "data": number}
        for number in range(int(start), int(end))
    )
    Path("events.ndjson").write_text("".join(json.dumps(event) + "\n" for event in events))
    cluster.must(region, "import", "events.ndjson", "--batch=100")


def await_events(cluster, region, category, count):
    held = lambda: len(cluster.must(region, "read", "--category", category).splitlines())
    eventually(f"{region} holds {count} events", lambda: held() == int(count))


def obey(cluster, java):
    for line in java.stdout:
        match line.split():
            case ["kill", *regions]:
                cluster.kill(*regions)
            case ["start", *regions]:
                cluster.start(*regions)
            case ["restart", region]:
                cluster.kill(region)
                cluster.start(region)
            case ["append", *words]:
                append(cluster, *words)
            case ["await", *words]:
                await_events(cluster, *words)
            case _:
                print(line, end="")
                continue
        print("done", file=java.stdin, flush=True)


def main(class_path, *checks):
    with Cluster(FIRST_PORT, name="flink", sizes=SIZES) as cluster:
        cluster.start(*SIZES)
        command = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx1g", "-Djava.io.tmpdir=."]
        command += [f"-Dlog4j.configurationFile={HERE / 'log4j2.properties'}"]
        command += [f"-Dbrokers.{region}={cluster.brokers(region)}" for region in SIZES]
        command += [f"-Dendpoint.{region}=http://127.0.0.1:{cluster.ports[region][0]}" for region in SIZES]
        command += ["-cp", class_path, "Check", *(checks or CHECKS)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as java:
            watchdog = threading.Timer(6 * SOON, java.kill)
            watchdog.start()
            try:
                obey(cluster, java)
                java.wait()
            finally:
                watchdog.cancel()
                java.kill()
        if java.returncode != 0:
            sys.exit(f"{Path('java.log').read_text()[-20_000:]}\nthe check failed; above is the end of its log")
        cluster.must("eu", "verify", f"--wait={SOON}")
        print("the regions agree")


if __name__ == "__main__":
    main(*sys.argv[1:])
