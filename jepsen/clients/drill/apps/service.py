"""The parts of the Python programs that do not depend on their client: settings, requests, and the read model's file."""

import json
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any, NoReturn

Json = dict[str, Any]

SETTINGS: Json = json.loads(sys.argv[1])
OUTPUTS = {"billing": "invoice", "shipping": "parcel"}
_answering = threading.Lock()


def note(what: object) -> None:
    """Logs an error that the application handles."""
    print(time.strftime("%T"), threading.current_thread().name, repr(what), file=sys.stderr, flush=True)


def crash(error: BaseException) -> NoReturn:
    traceback.print_exception(error)
    os._exit(1)


def sale(request: Json) -> Json:
    return {"id": request["id"], "amount": request["amount"]}


def booked(request: Json, ledger: list[Json]) -> Json:
    """Returns a transfer with the balances that it leaves."""
    balances = list(ledger[-1]["balances"]) if ledger else [1000] * 4
    balances[request["from"]] -= request["amount"]
    balances[request["to"]] += request["amount"]
    return request | {"balances": balances}


class ReadModel:
    """A row for each order, and the cursor. `save` stores both in one step."""

    def __init__(self) -> None:
        self.file = Path(SETTINGS["model"])
        saved = json.loads(self.file.read_text()) if self.file.exists() else {"rows": [], "cursor": None}
        self.rows: list[Json] = saved["rows"]
        self.cursor = saved["cursor"]

    def save(self, cursor: object) -> None:
        self.cursor = cursor
        new = self.file.with_suffix(".new")
        new.write_text(json.dumps({"rows": self.rows, "cursor": cursor}))
        new.replace(self.file)


def serve(handlers: dict[str, Callable[[Json], Json]], project: Callable[[], None], work: Callable[[str], None]) -> None:
    """Runs the projection and a worker for each group, and answers requests. An error in any thread ends the program."""

    def answer(request: Json) -> None:
        result = handlers[request["do"]](request)
        with _answering:
            print(json.dumps({"id": request["id"]} | result), flush=True)

    threading.excepthook = lambda failed: crash(failed.exc_value)
    threading.Thread(target=project, name="projection", daemon=True).start()
    for group in SETTINGS["groups"]:
        threading.Thread(target=work, args=(group,), name=group, daemon=True).start()
    for line in sys.stdin:
        request = json.loads(line)
        threading.Thread(target=answer, args=(request,), name=request["id"], daemon=True).start()
    os._exit(0)
