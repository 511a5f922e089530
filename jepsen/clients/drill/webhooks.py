"""A webhook in each region that posts the orders of one shop, and their target, which is down now and then."""

import json
import os
import subprocess
import time
from base64 import b64encode
from collections import defaultdict
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread

from judge import read_category, some
from world import BINARY, REGIONS, USER, World

GROUP = "posts"
# The target is down for the first seconds of each period.
PERIOD, DOWN = 20, 4


class Webhooks:
    def __init__(self, world: World, category: str) -> None:
        self.world = world
        self.category = category
        # Values of `webhook-id` in the accepted posts of each order.
        self.ids: dict[str, set[str]] = defaultdict(set)
        self._closing = Event()
        self._supervisors: list[Thread] = []

    def start(self, home: str) -> None:
        ids = self.ids

        class Target(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                posted = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                is_down = time.monotonic() % PERIOD < DOWN
                if not is_down:
                    ids[posted["data"]["id"]].add(self.headers["webhook-id"])
                self.send_response(503 if is_down else 204)
                self.end_headers()

            def log_message(self, *_: object) -> None:
                pass

        target = ThreadingHTTPServer(("127.0.0.1", 0), Target)
        Thread(target=target.serve_forever, daemon=True).start()
        self.world.insist(home, "groups", "create", GROUP, "--category", self.category)
        url = f"http://127.0.0.1:{target.server_port}"
        self._supervisors = [Thread(target=self._supervise, args=(region, url)) for region in REGIONS]
        for supervisor in self._supervisors:
            supervisor.start()

    def _supervise(self, region: str, url: str) -> None:
        """Starts a webhook again whenever it ends, as its deployment in the chart does."""
        login = ["--endpoint", self.world.endpoint(region), "--ca", "ca.pem", "--user", USER]
        environment = os.environ | {"ANABRANCH_WEBHOOK_SECRET": "whsec_" + b64encode(bytes(range(32))).decode()}
        while not self._closing.wait(1):
            with open(f"webhook-{region}.log", "a") as log:
                print(f"{time.strftime('%T')} starts", file=log, flush=True)
                process = subprocess.Popen([BINARY, "groups", "webhook", GROUP, url, *login], env=environment, stdout=log, stderr=log)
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
