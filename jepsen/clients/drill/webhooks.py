"""A webhook in each region that posts the orders of one shop, and their target, which is down now and then."""

import json
import os
import subprocess
import time
from base64 import b64encode
from collections import defaultdict
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread
from typing import Any

from judge import read_category, some
from world import BINARY, REGIONS, USER, World

GROUP = "posts"
# The target is down for the first seconds of each period.
PERIOD, DOWN = 20, 4
SECRET = {"ANABRANCH_WEBHOOK_SECRET": "whsec_" + b64encode(bytes(range(32))).decode()}


def command(world: World, region: str, group: str, url: str) -> list[str]:
    """Returns the command of a webhook. It needs `SECRET` in its environment."""
    login = ["--endpoint", world.endpoint(region), "--ca", "ca.pem", "--user", USER]
    fallbacks = [f"--fallback-region={world.endpoint(other)}" for other in world.others(region)]
    return [BINARY, "groups", "webhook", group, url, *login, *fallbacks]


def serve(answer: Callable[[dict[str, Any], str], int]) -> str:
    """Starts a target, and returns its address. `answer` gets the body and the id of a post, and returns the status."""

    class Target(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            status = answer(json.loads(self.rfile.read(int(self.headers["Content-Length"]))), self.headers["webhook-id"])
            self.send_response(status)
            if status == 429:
                self.send_header("Retry-After", "6")
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    target = ThreadingHTTPServer(("127.0.0.1", 0), Target)
    Thread(target=target.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{target.server_port}"


class Webhooks:
    def __init__(self, world: World, category: str) -> None:
        self.world = world
        self.category = category
        # Values of `webhook-id` in the accepted posts of each order.
        self.ids: dict[str, set[str]] = defaultdict(set)
        self._closing = Event()
        self._supervisors: list[Thread] = []

    def _answer(self, body: dict[str, Any], id: str) -> int:
        if time.monotonic() % PERIOD < DOWN:
            return 503
        self.ids[body["data"]["id"]].add(id)
        return 204

    def start(self, home: str) -> None:
        self.world.insist(home, "groups", "create", GROUP, "--category", self.category)
        url = serve(self._answer)
        self._supervisors = [Thread(target=self._supervise, args=(region, url)) for region in REGIONS]
        for supervisor in self._supervisors:
            supervisor.start()

    def _supervise(self, region: str, url: str) -> None:
        """Starts a webhook again whenever it ends, as its deployment in the chart does."""
        while not self._closing.wait(1):
            with open(f"webhook-{region}.log", "a") as log:
                print(f"{time.strftime('%T')} starts", file=log, flush=True)
                process = subprocess.Popen(command(self.world, region, GROUP, url), env=os.environ | SECRET, stdout=log, stderr=log)
            while process.poll() is None and not self._closing.wait(0.5):
                pass
            process.kill()
            process.wait()

    def stop(self) -> None:
        self._closing.set()
        for supervisor in self._supervisors:
            supervisor.join()

    def complaints(self, region: str) -> Iterator[str]:
        orders = {each["id"] for each in read_category(self.world, region, self.category)}
        ids = {order: set(values) for order, values in list(self.ids.items())}
        yield from some("orders are not posted", orders - set(ids))
        yield from some("orders are posted with several ids", (order for order in ids if len(ids[order]) > 1))
        owners: dict[str, str] = {}
        shared = (order for order in ids for one in ids[order] if owners.setdefault(one, order) != order)
        yield from some("orders are posted with the id of another one", shared)
