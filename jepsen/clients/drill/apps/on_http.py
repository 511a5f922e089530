"""The shop and the bank on the HTTP API, with Python's standard library."""

import json
import os
import ssl
import time
from base64 import b64encode
from collections.abc import Callable
from contextlib import suppress
from http.client import HTTPException, HTTPSConnection
from urllib.parse import urlencode

from service import OUTPUTS, SETTINGS, Json, ReadModel, booked, note, sale, serve

TLS = ssl.create_default_context(cafile=SETTINGS["ca"])
LOGIN = "Basic " + b64encode(f"{SETTINGS['user']}:{SETTINGS['password']}".encode()).decode()
HEADERS = {"Authorization": LOGIN}
# Seconds until a region that is silent is left, and until it is tried again.
PATIENCE = 3
RETURN_AFTER = 10
# Errors with status 409 that the application expects. It also expects the statuses 429, 503 and 504.
CONFLICTS = ("wrong_revision", "write_lost", "group")


class Failed(Exception):
    """An error of the manual's table. `error` is its name."""

    def __init__(self, error: str, message: str = "") -> None:
        super().__init__(error, message)
        self.error = error


class Session:
    """Calls that follow each other. They go to the first region that takes them."""

    def __init__(self) -> None:
        self.token = ""
        self.region = ""
        self.left: dict[str, float] = {}
        ports = (region["http"] for region in SETTINGS["regions"])
        self.connections = {port: HTTPSConnection("127.0.0.1", port, timeout=PATIENCE, context=TLS) for port in ports}

    def call(self, method: str, path: str, body: Json | None = None, **query: object) -> Json:
        failure = Failed("unavailable")
        recent = time.monotonic() - RETURN_AFTER
        for region in sorted(SETTINGS["regions"], key=lambda each: self.left.get(each["name"], recent) > recent):
            self.region = region["name"]
            try:
                return self._call_at(region["http"], method, path, body, query | {"session_token": self.token})
            except Failed as failed:
                note(failed)
                failure = failed
                if failed.error == "write_lost":
                    self.give_up()
                if failed.error not in ("no_connection", "unknown", "inactive", "not_leader", "unavailable"):
                    raise
                self.left[self.region] = time.monotonic()
                # Another region could write the events a second time.
                if failed.error == "unknown" and method != "GET":
                    raise
        raise failure

    def give_up(self, cursor: str | None = None) -> Json:
        return self.call("POST", "/give-up", {"cursor": cursor} if cursor else {})

    def _call_at(self, port: int, method: str, path: str, body: Json | None, query: Json) -> Json:
        connection = self.connections[port]
        try:
            if connection.sock is None:
                connection.connect()
        except OSError as error:
            connection.close()
            raise Failed("no_connection", str(error)) from None
        connection.sock.settimeout(PATIENCE if method == "GET" else 15)
        url = f"/v1{path}?{urlencode({key: value for key, value in query.items() if value})}"
        try:
            connection.request(method, url, None if body is None else json.dumps(body), HEADERS)
            response = connection.getresponse()
            answer = json.load(response)
        except (OSError, HTTPException) as error:
            connection.close()
            raise Failed("unknown", str(error)) from None
        if response.status == 200:
            self.token = answer.get("session_token", self.token)
            return answer
        assert response.status in (429, 503, 504) or answer["error"] in CONFLICTS, (method, path, answer)
        raise Failed(answer["error"], answer["message"])


def answering(call: Callable[[Session, Json], str | None]) -> Callable[[Json], Json]:
    session = Session()

    def answer(request: Json) -> Json:
        try:
            return {"outcome": "done", "region": call(session, request)}
        except Failed as failed:
            return {"outcome": "unknown" if failed.error == "unknown" else "refused"}

    return answer


def order(session: Session, request: Json) -> str:
    session.call("POST", f"/streams/httporder-{request['id']}", {"events": [{"type": "Placed", "data": sale(request)}]})
    return session.region


def transfer(session: Session, request: Json) -> None:
    history: list[Json] = []
    page = {"more": True, "cursor": None}
    while page["more"]:
        page = session.call("GET", "/streams/httpledger-1", cursor=page["cursor"], limit=1000)
        history += page["events"]
    # A recovered transfer was decided on other balances, so it does not count.
    ledger = [each["data"] for each in history if "recovered-from" not in each["metadata"]]
    events = [{"type": "Transferred", "data": booked(request, ledger)}]
    expected = history[-1]["revision"] if history else "no_stream"
    try:
        session.call("POST", "/streams/httpledger-1", {"events": events, "expected_revision": expected})
    except Failed as failed:
        if failed.error != "wrong_revision":
            raise
        transfer(session, request)


def browse(session: Session, _: Json) -> None:
    assert session.call("GET", "/streams/product-1")["events"]


def work(group: str) -> None:
    session = Session()
    name = f"http{group}"
    member = f"{SETTINGS['instance']}-{os.getpid()}"
    while True:
        with suppress(Failed):
            session.call("PUT", f"/groups/{name}", {"category": "httporder"})
            while True:
                fetched = session.call("POST", f"/groups/{name}/fetch", {"member": member, "limit": 4})
                for delivery in fetched["deliveries"]:
                    placed = delivery["event"]["data"]
                    ack = {"group": name, "receipts": [delivery["receipt"]]}
                    issued = {"events": [{"type": "Issued", "data": placed}], "ack": ack}
                    session.call("POST", f"/streams/http{OUTPUTS[group]}-{placed['id']}", issued)
        time.sleep(0.5)


def is_among(dot: str, lost: Json) -> bool:
    (origin, seq), (lost_origin, first), (_, last) = (each.rsplit(":", 1) for each in (dot, lost["first"], lost["last"]))
    return origin == lost_origin and int(first) <= int(seq) <= int(last)


def project() -> None:
    session = Session()
    model = ReadModel()
    while True:
        time.sleep(0.5)
        try:
            page = session.call("GET", "/categories/httporder", cursor=model.cursor)
            model.rows += [each["data"] | {"dot": each["dot"]} for each in page["events"]]
            model.save(page["cursor"])
        except Failed as failed:
            if failed.error == "write_lost":
                with suppress(Failed):
                    rest = session.give_up(model.cursor)
                    model.rows = [row for row in model.rows if not any(is_among(row["dot"], one) for one in rest["lost"])]
                    model.save(rest.get("cursor"))


serve({call.__name__: answering(call) for call in (order, transfer, browse)}, project, work)
