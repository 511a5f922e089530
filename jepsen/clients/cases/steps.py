"""Makes the calls of cases.json with the Python client. Reads a step from each line, and prints its result."""
import json
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from uuid import UUID

from anabranch import AnabranchError, Client, Conflict, Login, Refused, Tls, Unknown, event


def appended(result):
    [revision] = result.revisions.values()
    return {"revision": revision, "repeated": result.repeated}


class Steps:
    client = None

    def connect(self, to, endpoints, ca="ca.pem", anonymous=False, session=False, timeout=60, attempt_timeout=30,
                user=None, password=None, jwt=None):
        login = Login.password(user, password) if user else jwt and Login.token(Path(jwt).read_text)
        files = [ca] if anonymous else [ca, "app.pem", "app-key.pem"]
        tls = None if to == "us" else Tls(*(Path(file).read_bytes() for file in files))
        token = self.client.session_token() if session else b""
        if self.client:
            self.client.close()
        client = Client(endpoints, tls=tls, login=login, timeout=timeout, attempt_timeout=attempt_timeout)
        self.client = client.with_session(token)

    def append(self, stream, types, data=None, size=0, id=None, expect=None, within=0, **options):
        events = [event(stream, type, data or "x" * size, id=id and UUID(id)) for type in types]
        expect = None if expect is None else {stream: expect}
        return appended(self.client.append(events, expect=expect, regions_within=within, **options))

    def retry(self):
        return appended(self.client.retry(self.key))

    def flood(self, stream, count):
        with ThreadPoolExecutor(64) as threads:
            list(threads.map(lambda _: self.append(stream, ["A"]), range(count)))
        return {"count": len(list(self.client.read(stream)))}

    def read(self, **options):
        return {"types": [each.type for each in self.client.read(**options)]}

    def first(self, **options):
        first = next(self.client.read(**options))
        return {"data": first.json(), "id": str(first.id), "region": first.region, "metadata": first.metadata}

    def follow(self, resume=False, **options):
        self.batches = self.client.follow(cursor=self.cursor if resume else None, **options)

    def take(self, count):
        types = []
        while len(types) < count:
            batch = next(self.batches)
            types += [each.type for each in batch.events]
            self.cursor = batch.cursor
        return {"types": types}

    def save(self, name):
        self.client.save(name, self.cursor)

    def savepoint(self, name):
        self.cursor = self.client.savepoint(name)

    def prepare(self, name, stream, types):
        self.ticket = self.client.prepare_transaction(name, [event(stream, type, "") for type in types])

    def commit(self):
        self.client.commit(self.ticket)

    def abort(self):
        self.client.abort(self.ticket)

    def in_doubt(self, prefix):
        found = list(self.client.in_doubt(prefix))
        if found:
            self.ticket = found[-1].ticket
        return {"names": [each.name for each in found]}

    def consume(self, category, count, fail_once=None, **options):
        types = []
        stop = threading.Event()

        def handle(delivery):
            types.append(delivery.event.type)
            if len(types) == count:
                stop.set()
            if delivery.event.type == fail_once and delivery.attempt == 1:
                raise ValueError("no luck")

        self.client.create_group(category, category=category)
        self.client.consume(category, handle, stop, **options)
        return {"types": types}

    def define(self, definition, **options):
        self.client.define(definition, **options)

    def operate(self, stream, operation):
        self.client.append([self.client.prepare(stream, [operation])])

    def aggregate(self, stream, **parts):
        return {"value": self.client.aggregate(stream, **parts).value}

    def query(self, category, field, above, **parts):
        found = list(self.client.query(category, [(field, "GREATER", above)], **parts))
        return {"streams": [each.stream for each in found], "values": [each.value for each in found]}

    def watch(self, stream, **parts):
        self.aggregates = self.client.watch(stream, **parts)

    def next(self):
        return {"value": next(self.aggregates).value}


steps = Steps()
for line in sys.stdin:
    step = json.loads(line)
    try:
        result = getattr(steps, step.pop("do"))(**step) or {}
    except AnabranchError as error:
        result = {"error": type(error).__name__, "refused": isinstance(error, Refused), "message": str(error)}
        if isinstance(error, Conflict):
            result["actual"] = error.actual[step["stream"]]
        if isinstance(error, Unknown):
            steps.key = error.retry_key
            result["ends_in_conflict"] = isinstance(error.last_failure, Conflict)
    print(json.dumps(result), flush=True)
