"""Runs regions.json with one client: `check_regions.py python|typescript|rust PORT [PART OF A NAME]`."""
import json
import os
import select
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from subprocess import Popen, check_call
from typing import Any

from cluster import SOON, Regions, running
from gate import Gate

HERE = Path(__file__).parent
PROGRAMS = {
    "python": [sys.executable, HERE / "region_steps.py"],
    "typescript": ["node", "region_steps.mjs"],
    "rust": [Path(os.environ["ANABRANCH_EXAMPLES"], "region_steps")],
}
DCB_SCRIPTS = {"python": ["dcb.py", "dcb_recorder.py"], "typescript": ["dcb.mjs"], "rust": []}


def fits(wanted: Any, found: Any) -> bool:
    """Compares values. An object may have more keys than wanted."""
    if isinstance(wanted, dict):
        return isinstance(found, dict) and all(key in found and fits(wanted[key], found[key]) for key in wanted)
    if isinstance(wanted, list):
        return isinstance(found, list) and len(wanted) == len(found) and all(map(fits, wanted, found))
    return wanted == found


def check(step: dict[str, Any], client: Popen[str]) -> None:
    deadline = time.monotonic() + SOON
    while True:
        print(json.dumps({"args": [], "options": {}} | step), file=client.stdin, flush=True)
        assert select.select([client.stdout], [], [], SOON)[0], f"this took too long: {step}"
        result = json.loads(client.stdout.readline() or '{"error": "the process has ended"}')
        # On a busy machine, a short time limit can also end an attempt before it is refused.
        result["timed_out"] = result.get("error") in ("Unavailable", "Unknown")
        wanted = step.get("fails") or {"value": step.get("gives", step.get("until", result.get("value")))}
        if fits(wanted, result):
            return
        assert "until" in step and "value" in result and time.monotonic() < deadline, f"{step} gave {result}"
        time.sleep(0.1)


def check_case(case: list[dict[str, Any]], cluster: Regions, client: Popen[str]) -> None:
    # gRPC remembers a failed address across clients, so each case gets a new one.
    gate = Gate(cluster.ports["eu"][0])
    # The fourth port of a node is not in use.
    ports = {"eu": gate.port, "us": cluster.ports["us"][0], "nowhere": cluster.ports["eu"][0] + 3}
    ports["behind_gate"] = cluster.ports["eu"][0]
    endpoints = {name: [f"http://127.0.0.1:{each}"] for name, each in ports.items()}
    for step in [{"do": "connect"}, *case]:
        if step["do"] == "gate":
            gate.set(*step["args"])
        elif step["do"] == "kill":
            cluster.kill(*step["args"])
        elif step["do"] == "start":
            cluster.start(*step["args"])
        elif step["do"] == "remove":
            # An earlier case keeps payloads in one region only.
            cluster.seal(*step["args"], by="us", flags="--lose-payloads")
        elif step["do"] == "connect":
            check(step | {"args": [endpoints]}, client)
        else:
            check(step, client)


def check_scripts(program: str, scripts: list[str], port: int) -> None:
    """Runs scripts against regions of their own, because the table lists all homes."""
    with Regions("pair", port, sizes={"eu": 1, "us": 1}) as cluster:
        cluster.start(*cluster.ports)
        # A home can be declared only when the regions have found each other.
        cluster.must("eu", "append", "settle-1", "Settled", "--regions=2", f"--within={min(SOON, 60)}")
        eu, us = cluster.ports["eu"][0], cluster.ports["us"][0]
        endpoints = [f"http://127.0.0.1:{each}" for each in (eu, us, eu + 3)]
        for script in scripts:
            check_call([program, HERE / script, *endpoints], timeout=3 * SOON)
            print("ok ", script)


def main(language: str, port: str, part: str = "") -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    if scripts := [script for script in DCB_SCRIPTS[language] if part in script]:
        check_scripts(PROGRAMS[language][0], scripts, int(port))
    settings = 'access.enabled = false\nmaster-key-file = "master.key"'
    with Regions("world", int(port), sizes={"eu": 1, "us": 1, "asia": 1}, settings=settings) as cluster:
        (cluster.folder / "master.key").touch(0o600)
        (cluster.folder / "master.key").write_text(os.urandom(32).hex())
        cluster.start(*cluster.ports)
        with running(*PROGRAMS[language], start_new_session=True) as client:
            try:
                for name, case in json.loads((HERE / "regions.json").read_bytes()).items():
                    if part in name:
                        # Rust's types rule out wrong arguments.
                        steps = [step for step in case if language != "rust" or step.get("fails") != {"error": "Slip"}]
                        check_case(steps, cluster, client)
                        print("ok ", name)
                client.stdin.close()
                assert client.wait(SOON) == 0
            finally:
                # After a failure, the client's DevStore may still run.
                with suppress(ProcessLookupError):
                    os.killpg(client.pid, signal.SIGKILL)


main(*sys.argv[1:])
