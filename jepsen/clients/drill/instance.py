"""A running copy of an application, and the customers that send it requests."""

import json
import os
import random
import subprocess
import sys
import time
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from threading import Event, Lock, Thread
from typing import Any

from world import World

APPS = Path(__file__).parent / "apps"
COMMANDS = {
    "python": [sys.executable, APPS / "on_python.py"],
    "typescript": ["node", "../on_typescript.mjs"],
    "rust": [Path(os.environ["ANABRANCH_EXAMPLES"], "drill")],
    "go": [Path(os.environ["ANABRANCH_GO"], "drill")],
    "java": [Path(os.environ["ANABRANCH_JAVA"], "drill")],
    "http": [sys.executable, APPS / "on_http.py"],
    "kurrentdb": [sys.executable, APPS / "on_kurrentdb.py"],
    "kafka": [sys.executable, APPS / "on_kafka.py"],
}
# Their clients know only one region. An operator moves them.
PINNED = ("kurrentdb", "kafka")
# Pause of a customer between two requests, in seconds.
PAUSES = {"order": 1.0, "transfer": 2.0, "browse": 0.5}
ACCOUNTS = 4


@dataclass
class Request:
    """A request, and its answer. `outcome` is `done`, `refused` or `unknown`."""

    body: dict[str, Any]
    sent: float
    answered: float = float("inf")
    outcome: str = "unknown"
    # Region that has written an order, if the client tells it.
    region: str = ""


class Instance:
    """The application `kind`, as it is deployed for the region `name`. Its read model outlives its process."""

    def __init__(self, world: World, kind: str, name: str, seed: int) -> None:
        self.world = world
        self.kind = kind
        self.name = name
        self.region = name
        self.seed = seed
        self.model = Path(f"{kind}-{name}.json")
        self.log = Path(f"{kind}-{name}.log")
        self.requests: list[Request] = []
        self.has_crashed = False
        # Set while the other copies get their turn at the ledger. On a busy machine, the nearest one would always win.
        self.is_yielding = False
        self._process: subprocess.Popen[str] | None = None
        self._waiting: dict[str, Future[dict[str, str]]] = {}
        self._changing = Lock()

    def __str__(self) -> str:
        return f"{self.kind} of {self.name}"

    def start(self, region: str, groups: list[str]) -> None:
        """Starts the application in a region, in place of a running one."""
        self.stop()
        self.region = region
        own = {"instance": self.name, "model": str(self.model), "groups": groups}
        command = [*COMMANDS[self.kind], json.dumps(self.world.settings_for(region) | own)]
        with self.log.open("a") as log, self._changing:
            print(f"{time.strftime('%T')} starts in {region}", file=log, flush=True)
            environment = os.environ | {"GRPC_VERBOSITY": "NONE"}
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
            self._process = subprocess.Popen(command, text=True, bufsize=1, env=environment, **pipes)
            self._waiting = {}
            Thread(target=self._listen, args=(self._process, self._waiting), daemon=True).start()

    def stop(self) -> None:
        with self._changing:
            process, self._process = self._process, None
        if process:
            process.kill()
            process.wait()

    def _listen(self, process: subprocess.Popen[str], waiting: dict[str, Future[dict[str, str]]]) -> None:
        for line in process.stdout:
            answer = json.loads(line)
            waiting.pop(answer["id"]).set_result(answer)
        with self._changing:
            if self._process is process:
                self.has_crashed = True
                self._process = None
            for unanswered in waiting.values():
                unanswered.set_result({"outcome": "unknown"})

    def customers(self, closing: Event) -> list[Thread]:
        """Starts a customer for each kind of request. They leave when `closing` is set."""
        wishes = [wish for wish in PAUSES if wish != "browse" or self.kind not in PINNED]
        threads = [Thread(target=self._visit, args=(wish, closing), daemon=True) for wish in wishes]
        for thread in threads:
            thread.start()
        return threads

    def _visit(self, wish: str, closing: Event) -> None:
        dice = random.Random(f"{self.seed} {self} {wish}")
        for nth in count():
            if closing.wait(PAUSES[wish] * dice.uniform(0.5, 1.5)):
                return
            if wish == "transfer" and self.is_yielding:
                continue
            payer, payee = dice.sample(range(ACCOUNTS), 2)
            amount = dice.randint(1, 9)
            self._ask({"do": wish, "id": f"{self.name}.{wish}.{nth}", "amount": amount, "from": payer, "to": payee})

    def _ask(self, body: dict[str, Any]) -> None:
        request = Request(body, time.monotonic())
        with self._changing:
            if not self._process:
                return
            self.requests.append(request)
            coming = self._waiting[body["id"]] = Future()
            with suppress(BrokenPipeError):
                print(json.dumps(body), file=self._process.stdin)
        answer = coming.result()
        request.region = answer.get("region") or ""
        request.answered = time.monotonic()
        request.outcome = answer["outcome"]

    def save_requests(self) -> None:
        Path(f"{self.kind}-{self.name}.requests").write_text("".join(f"{each}\n" for each in self.requests))

    def asked(self, wish: str) -> list[Request]:
        return [request for request in self.requests if request.body["do"] == wish]

    def orders_in(self, region: str, moment: float) -> bool:
        """Returns true if `region` is its own, or has written its last order before `moment`. Its session then needs that region."""
        done = [each.region for each in self.asked("order") if each.outcome == "done" and each.sent < moment]
        return region in (self.name, *done[-1:])

    def is_served_since(self, moment: float) -> bool:
        """Returns true if each customer has had a request done that was sent after `moment`."""
        done = {each.body["do"] for each in self.requests if each.sent > moment and each.outcome == "done"}
        return done >= {"order", "transfer", *(each.body["do"] for each in self.requests)}
