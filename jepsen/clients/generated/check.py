#!/usr/bin/env python3
"""Runs a program that uses a generated client against three nodes, with TLS and a password.

    check.py grpc|http COMMAND...

The program finds $ADDRESS, $CA and $PASSWORD. It takes a tour, and prints what it sees.
A gRPC program then answers each of these lines on its input with one line:

    append ADDRESS STREAM id|no-id             `written`, `repeated`, or `unknown` for `Refusal.unknown`
    count ADDRESS STREAM linearizable|plain    the number of events that a read returns
"""
import os
import secrets
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from threading import Timer

sys.path.append(str(Path(__file__).resolve().parents[1] / "cases"))
from balancer import Balancer
from cluster import SOON, Regions, eventually, running

FIRST_PORT = 24700
BALANCER_PORT = FIRST_PORT + 12
BALANCER = f"127.0.0.1:{BALANCER_PORT}"
TOUR = [
    "appended revision 0",
    "refused at revision 0",
    'read Placed {"euros":19}',
    "appended revision 1",
    'aggregate {"items":3}',
    "acknowledged Placed",
    "acknowledged Paid",
    "lag 0",
]
HTTP_TOUR = [*TOUR[:4], "polled Paid 00ff", *TOUR[4:]]


class Region(Regions):
    def __init__(self, folder: str) -> None:
        super().__init__("generated", FIRST_PORT, extra="http", sizes={"eu": 3}, settings="", folder=folder)

    def endpoint_flags(self, region: str, ports: list[int]) -> list[str]:
        files = [f"--ca={self.folder}/ca.pem", f"--cert={self.folder}/eu.pem", f"--key={self.folder}/eu-key.pem"]
        return ["--endpoint", ",".join(f"https://127.0.0.1:{port}" for port in ports), *files]

    def add_admin(self) -> str:
        """Returns the password, once all nodes know it."""
        password = secrets.token_hex()
        self.must("eu", "access", "allow", "admins", "administer")
        self.must("eu", "access", "assign", "admin", "admins")
        self.must("eu", "access", "password", "admin", input=password)
        eventually("all nodes know the password", lambda: all(
            "admin: password" in self.must("eu", "access", "list", node=node) for node in self.nodes("eu")
        ))
        return password

    def stored(self, stream: str) -> int:
        return len(self.must("eu", "read", "--stream", stream, "--json", node=self.leader("eu")).splitlines())


class Program:
    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def tell(self, line: str) -> None:
        print(line, file=self._process.stdin, flush=True)

    def answer(self) -> str:
        line = self._process.stdout.readline()
        assert line, f"the program has ended with status {self._process.wait()}"
        return line.strip()

    def ask(self, line: str) -> str:
        self.tell(line)
        return self.answer()

    def expect(self, *lines: str) -> None:
        for line in lines:
            answer = self.answer()
            assert answer == line, f"the program printed `{answer}` instead of `{line}`"


def lose_answer(region: Region, balancer: Balancer, program: Program, key: str, outcome: str) -> None:
    stream = f"retried-{key}"
    assert program.ask(f"count {BALANCER} {stream} plain") == "0"
    balancer.mute()
    program.tell(f"append {BALANCER} {stream} {key}")
    eventually("the first attempt is stored", lambda: region.stored(stream))
    balancer.disconnect()
    program.expect(outcome)
    stored = program.ask(f"count {BALANCER} {stream} linearizable")
    assert stored == "1", f"{stream} has {stored} events"


def read_at_follower(region: Region, program: Program) -> None:
    leader = region.leader("eu")
    follower = leader % 3 + 1
    at_leader, at_follower = (region.listens_at("eu", node)[0] for node in (leader, follower))
    process = region.running["eu", follower]

    def sees_append(read: str) -> bool:
        """The follower is paused, so that it gets the event and the read at the same time."""
        stream = f"fresh-{secrets.token_hex(8)}"
        assert program.ask(f"count {at_follower} {stream} linearizable") == "0"
        process.send_signal(signal.SIGSTOP)
        assert program.ask(f"append {at_leader} {stream} id") == "written"
        program.tell(f"count {at_follower} {stream} {read}")
        time.sleep(0.05)
        process.send_signal(signal.SIGCONT)
        return program.answer() == "1"

    eventually("a plain read misses an append", lambda: not sees_append("plain"), pause=0)
    assert all(sees_append("linearizable") for _ in range(20)), "a linearizable read has missed an append"


def check(region: Region, protocol: str, command: list[str]) -> None:
    address = BALANCER if protocol == "grpc" else region.listens_at("eu", 1)[3]
    variables = {"ADDRESS": address, "CA": str(region.folder / "ca.pem"), "PASSWORD": region.add_admin()}
    balancer = Balancer(BALANCER_PORT, region.ports["eu"])
    with running(*command, env=os.environ | variables) as process:
        watchdog = Timer(2 * SOON, process.kill)
        watchdog.daemon = True
        watchdog.start()
        program = Program(process)
        if protocol == "grpc":
            program.expect(*TOUR)
            lose_answer(region, balancer, program, "id", outcome="repeated")
            lose_answer(region, balancer, program, "no-id", outcome="unknown")
            read_at_follower(region, program)
        else:
            program.expect(*HTTP_TOUR)
        process.stdin.close()
        assert process.wait() == 0, f"the program has ended with status {process.returncode}"


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with tempfile.TemporaryDirectory() as folder, Region(folder) as region:
        region.start("eu")
        check(region, sys.argv[1], sys.argv[2:])


if __name__ == "__main__":
    main()
