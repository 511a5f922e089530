"""Checks that a projection in Python or TypeScript never sticks in silence, with TLS and log-in. tables.py runs it.

The checks mostly wait, so they run at the same time. The last one kills the regions, and removes eu.
"""
import base64
import json
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from anabranch import RegionsShort
from cluster import SOON, eventually
from projection_bench import HERE, Bench, Model

LANGUAGES = ["python", "typescript"]
KINDS = ["sqlite", "postgres"]


def wait_only_reads_and_keeps_its_limit(bench: Bench, kind: str) -> None:
    tables = bench.tables(kind)
    as_reader = {} if tables.is_sqlite else {"database": tables.url.replace("shop:secret", "reader:secret")}
    if as_reader:
        tables.ask(f"GRANT USAGE ON SCHEMA {tables.name} TO reader")
        tables.ask(f"ALTER DEFAULT PRIVILEGES IN SCHEMA {tables.name} GRANT SELECT ON TABLES TO reader")
    reader = bench.model(tables, "a", read_only=True, **as_reader)
    token = bench.append("one")
    reader.fails("wait", token, 0.2, error="Behind")
    writer = bench.model(tables, "a").started()
    reader.do("wait", token, SOON)
    assert tables.notes(writer.name) == ["one"]
    writer.do("stop")
    with tables.locked():
        began = time.monotonic()
        reader.fails("wait", token, 0.5, error="Behind")
        assert time.monotonic() - began < 10
    for pool in ["connection", "getconn"] * (not tables.is_sqlite):
        pooled = bench.model(tables, "a", pool=pool)
        for _ in range(3):
            pooled.do("wait", token, SOON)
    reader.fails("wait", bench.append("two"), 0.2, error="Behind")
    reader.do("wait", token, SOON)  # Later events do not matter.


def an_error_names_its_event_and_can_be_skipped_or_parked(bench: Bench, kind: str) -> None:
    tables, stream = bench.tables(kind), f"{bench.category}-Bad"
    bench.append("before")
    bench.append("secret", type="Bad")
    bench.append("private", type="Bad", subject=f"{bench.category}.p")
    bench.append("sql", type="BadSql")
    bench.append("locked", type="Locked")
    bench.append("after")
    dot = json.loads(bench.must("read", "--stream", stream, "--json", "--limit=1"))["dot"]

    stopping = bench.model(tables, "stop", "forget").started()
    failure = stopping.fails("join", error="ZeroDivisionError", saying=f"Bad at revision 0 of {stream} ({dot})")
    assert failure["stream"] == stream and "skip or park" in failure["text"], failure
    status = stopping.do("status")
    assert status["stream"] == stream and status["lag"] > 0 and "secret" not in status["reason"], status
    worker = eventually("the last report arrives", lambda: (seen := bench.reported(stopping)) and seen.problem.reason and seen)
    assert (worker.problem.reason, worker.problem.stream, worker.problem.type) == (status["reason"], stream, "Bad"), worker
    assert worker.category == bench.category and dot.endswith(f":{worker.problem.dot.seq}") and worker.lag_ms > 0, worker

    skipping, parking = (bench.model(tables, name, "forget", on_error=name).started() for name in ["skip", "park"])
    for model, dead in [(skipping, 0), (parking, 3)]:
        model.has("before", "locked", "after")
        model.is_well(dead)
    letters = tables.ask("SELECT * FROM anabranch_dead_letters ORDER BY type, revision")
    assert letters[0] == (parking.name, dot, stream, 0, "Bad", "ZeroDivisionError: secret isn't 100%? ?"), letters
    assert [each[4] for each in letters] == ["Bad", "Bad", "BadSql"] and letters[1][5] == "ZeroDivisionError", letters
    eventually("the dead letters are reported", lambda: (seen := bench.reported(parking)) and seen.parked == 3)
    bench.client.delete(stream)
    errors = "SELECT error FROM anabranch_dead_letters WHERE type = 'Bad'"
    eventually("the deletion erases the errors", lambda: tables.ask(errors) == [("",), ("",)])
    parking.do("stop")
    eventually("a stopped copy leaves", lambda: not bench.reported(parking))
    parking.do("rebuild")
    assert tables.ask("SELECT * FROM anabranch_dead_letters") == []


def whatever_sticks_names_its_event(bench: Bench, kind: str) -> None:
    troubles = {"AlwaysLocked": "the database is busy"}
    troubles |= {"RollsBack": "ended the transaction"} if kind == "sqlite" else {"Hangs": "has not returned"}
    for type, words in troubles.items():
        bench.append("stuck", type=type)
        model = bench.model(bench.tables(kind), type.lower(), types=[type], on_error="park").started()
        model.shows(words)
        assert model.do("status")["stream"] == f"{bench.category}-{type}"
        eventually("the event is reported", lambda: (seen := bench.reported(model)) and seen.problem.type == type)  # noqa: B023
        if type == "AlwaysLocked":
            model.do("stop")


def a_gap_is_shown_until_a_rebuild_and_truncations_are_applied(bench: Bench, kind: str) -> None:
    absent, current = (bench.model(bench.tables(kind), name, with_truncations=name == "current").started() for name in ["absent", "current"])
    bench.append("one")
    absent.has("one")
    absent.do("stop")
    for note in ["two", "three"]:
        bench.append(note)
    current.has("one", "two", "three")
    bench.must("retention", "set", "--category", bench.category, "--max-events=1", "--yes")
    current.has("one", "two", "three", "before 2")
    current.is_well()
    for _ in range(2):
        absent.started().has("one", "three")
        absent.shows("retention has deleted events")
        absent.do("stop")
    absent.do("rebuild")
    absent.started().has("three")
    absent.is_well()


def a_busy_database_is_shown_and_retried(bench: Bench, kind: str) -> None:
    tables = bench.tables(kind)
    model = bench.model(tables, "a", on_error="skip").started()
    bench.append("one")
    model.has("one")
    with tables.locked():
        bench.append("two")
        model.shows("the database is busy")
        eventually("the problem is reported", lambda: (seen := bench.reported(model)) and "busy" in seen.problem.reason)
    model.has("one", "two")
    model.is_well()
    assert bench.log.read_text().count("the database is busy") == 1
    if not tables.is_sqlite:
        assert tables.ask(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = '{tables.name}'")
        bench.append("three")
        model.has("one", "two", "three")


def a_frozen_copy_is_replaced(bench: Bench, kind: str) -> None:
    tables = bench.tables(kind)
    frozen = bench.model(tables, "a", freezes=True, process=bench.spawn(bench.urls["eu"])).started()
    frozen.has()
    bench.append("one", type="Freezing")
    eventually("the copy freezes", lambda: ") T " in Path(f"/proc/{frozen.process.pid}/stat").read_text())
    other = bench.model(tables, "a").started()
    other.has("one")
    other.do("stop")
    frozen.process.send_signal(signal.SIGCONT)
    bench.append("two")
    frozen.has("one", "two")
    frozen.is_well()


def slow_functions_get_more_time(bench: Bench, kind: str) -> None:
    tables = bench.tables(kind)
    bench.append("one", type="Slow")
    model = bench.model(tables, "a", on_error="park").started()
    rebuilt = bench.model(bench.tables(kind), "b", reset_takes=3.5)
    rebuilt.do("rebuild")
    rebuilt.has()
    model.has("one")
    model.is_well()


def a_new_projection_replaces_the_old_one(bench: Bench, kind: str) -> None:
    tables = bench.tables(kind)
    bench.append("one", "two")
    old = bench.model(tables, "v1").started()
    old.has("one", "two")
    copies = [bench.model(tables, "v2", "switch", replaces=old.name).started() for _ in range(2)]
    new = copies[0]
    old.do("join")
    old.do("wait", bench.append("three"), SOON)
    assert (tables.notes(old.name), tables.notes(new.name)) == (["one", "two"], ["one", "three", "two"])
    old.fails("rebuild", saying=f"replaced by {new.name}")
    bench.model(tables, "rival", replaces=old.name).started().fails("join", saying=f"replaced by {new.name}")
    for each in copies:
        each.is_well()
    assert tables.notes("switches") == [f"{new.name} with 2"]
    bench.append("other", type="Other")
    narrow = bench.model(tables, "v3", replaces=new.name, types=["Noted"]).started()
    new.do("join")
    narrow.do("stop")
    old.fails("wait", bench.append("four"), SOON, error="Invalid", saying=f"replaced by {narrow.name}")


def aggregates_switch_and_name_their_errors(bench: Bench, kind: str) -> None:
    tables = bench.tables(kind)
    bench.client.define({"category": bench.category, "version": 1, "fields": {"n": "pn-counter"}})
    add = partial(bench.client.operate, operations=[{"field": "n", "do": "increment", "by": 1}])
    add(f"{bench.category}-1")
    old = bench.model(tables, "v1", aggregates=True).started()
    old.do("wait", bench.token(), SOON)
    new = bench.model(tables, "v2", "switch", aggregates=True, replaces=old.name).started()
    old.do("join")
    old.do("wait", bench.token(), SOON)
    assert tables.notes("switches") == [f"{new.name} with 1"]
    add(f"{bench.category}-bad")
    new.fails("join", error="ZeroDivisionError", saying=f"the aggregate {bench.category}-bad")


def forgetting_erases_rows(bench: Bench, kind: str) -> None:
    tables, ada = bench.tables(kind), f"{bench.category}.ada"
    bench.append("ada", subject=ada)
    bench.append("bob", subject=f"{bench.category}.bob")
    model = bench.model(tables, "a", "forget").started()
    model.has("ada", "bob")
    bench.client.forget(ada)
    model.do("wait", bench.token(), SOON)
    assert tables.notes(model.name) == ["bob"]
    model.do("rebuild")
    model.has("(forgotten)", "bob")


def a_subject_stops_a_projection_that_cannot_forget(bench: Bench, kind: str) -> None:
    tables = bench.tables(kind)
    bench.append("ada", subject=f"{bench.category}.ada")
    for choice in ["stop", "skip", "park"]:
        model = bench.model(tables, choice, on_error=choice).started()
        assert model.fails("join", saying="pass `forget`")["stream"] == f"{bench.category}-Noted"
        model.shows("an event has a subject")
        assert tables.notes(model.name) == []


def forgetting_needs_a_permission(bench: Bench, kind: str) -> None:
    model = bench.model(bench.tables(kind), "a", "forget", process=bench.spawn(bench.urls["eu"], user="limited")).started()
    model.fails("join", error="Refused", saying="$forgotten")
    model.shows("may not read")


def a_payload_is_not_applied_after_another_copy_has_forgotten_it(bench: Bench, kind: str) -> None:
    tables, ada = bench.tables(kind), f"{bench.category}.ada"
    model = bench.model(tables, "a", "forget").started()
    model.do("wait", bench.append("one"), SOON)
    with tables.connect() as other_copy:
        other_copy.execute("SELECT * FROM anabranch_cursors FOR UPDATE")
        bench.append("ada", subject=ada)
        eventually("the copy holds the payload", lambda: model.do("status")["lag"] > 0)
        bench.client.forget(ada)
        other_copy.execute(past_forgettings(bench, model))
    model.has("one", "(forgotten)")


def past_forgettings(bench: Bench, model: Model) -> str:
    """Returns the statement with which a copy would move its second cursor past all forgettings."""
    cursor = next(each.cursor for each in bench.client.follow(category="$forgotten") if each.caught_up)
    return f"UPDATE anabranch_cursors SET cursor = '{base64.b64encode(cursor).decode()}' WHERE name = '{model.name}:forgotten'"


def conflicts(bench: Bench, kind: str) -> Iterator[tuple[str, str]]:
    """Yields a fault and its region. All benches take each step together."""
    bench.must("conflicts", "policy", bench.category, "first-writer-wins")
    tables = bench.tables(kind)
    winners, everyone = bench.model(tables, "winners").started(), bench.model(tables, "all", count_losers=True).started()
    bench.append("offered", regions=2)
    winners.has("offered")
    yield "kill", "us"
    bench.append("ada")
    everyone.has("offered", "ada")
    winners.shows("waits for us")
    assert winners.do("status")["lag"] > 0 and tables.notes(winners.name) == ["offered"]
    yield "kill", "eu"
    yield "start", "us"
    bench.client = bench.admin("us")
    bench.append("bob")
    yield "start", "eu"
    bench.append("paid", type="Paid")
    everyone.has("offered", "ada", "bob", "paid")
    winners.has("offered", "ada", "paid")
    winners.is_well()


def lost_events(bench: Bench, kind: str) -> Iterator[tuple[str, str]]:
    """Yields a fault and its region. All benches take each step together."""
    tables, ada = bench.tables(kind), f"{bench.category}.ada"
    impersonal = ["Noted", "Bad"]
    plain = bench.model(tables, "plain", types=impersonal, on_error="skip").started()
    patient = bench.model(tables, "patient", "undo", "forget", on_error="skip").started()
    eager, _ = (bench.model(tables, "eager", "undo", types=impersonal, give_up_after=1, on_error="park").started() for _ in range(2))
    late = bench.model(tables, "late", "forget", types=["Private"]).started()
    late.has()
    late.do("stop")
    bench.append("ada", type="Private", subject=ada)
    everywhere = bench.append("one", regions=2)
    plain.has("one")
    yield "kill", "us"
    bench.append("bad", type="Bad")
    bench.append("two")
    patient.has("ada", "one", "two")
    for each in [plain, eager]:
        each.has("one", "two")
    with suppress(RegionsShort):
        bench.client.forget(ada)
    tables.ask(past_forgettings(bench, late))
    patient.has("one", "two")
    yield "kill", "eu"
    plain.shows("no node answers")
    plain.fails("wait", everywhere, 0.5)
    yield "start", "us"
    late.started()
    for each in [plain, patient]:
        each.shows("the region lacks events")
    plain.do("wait", everywhere, SOON)
    bench.client = bench.admin("us")
    eventually("the problem is reported", lambda: (seen := bench.reported(plain)) and "lacks" in seen.problem.reason)
    bench.append("three")
    eager.has("one", "three")
    assert tables.ask("SELECT * FROM anabranch_dead_letters") == [] and tables.notes(late.name) == []
    yield "start", "eu"
    late.has("(forgotten)")
    patient.has("one", "two", "three")
    for each in [plain, eager]:
        each.has("one", "two", "three")
    assert len(tables.ask("SELECT * FROM anabranch_dead_letters")) == 1
    patient.is_well()
    yield "kill", "us"
    bench.client = bench.admin("eu")
    bench.append("four")
    patient.has("one", "two", "three", "four")
    plain.has("one", "two", "three", "four")
    yield "kill", "eu"
    yield "start", "us"
    yield "seal", "eu"
    patient.has("one", "two", "three")
    patient.is_well()
    eager.has("one", "two", "three")
    plain.fails("join", error="WriteLost")
    plain.shows("rebuild")


CHECKS: list[tuple[Callable[[Bench, str], None], list[str]]] = [
    (slow_functions_get_more_time, ["postgres"]),
    (whatever_sticks_names_its_event, KINDS),
    (a_gap_is_shown_until_a_rebuild_and_truncations_are_applied, KINDS),
    (a_busy_database_is_shown_and_retried, KINDS),
    (a_frozen_copy_is_replaced, ["postgres"]),
    (an_error_names_its_event_and_can_be_skipped_or_parked, KINDS),
    (a_new_projection_replaces_the_old_one, KINDS),
    (wait_only_reads_and_keeps_its_limit, KINDS),
    (aggregates_switch_and_name_their_errors, ["sqlite"]),
    (forgetting_erases_rows, KINDS),
    (a_subject_stops_a_projection_that_cannot_forget, ["sqlite"]),
    (forgetting_needs_a_permission, ["sqlite"]),
    (a_payload_is_not_applied_after_another_copy_has_forgotten_it, ["postgres"]),
]


def check_troubles(store: Any, database: Any, project: Path) -> None:
    shutil.copy(HERE / "projector.mjs", project)
    store.must("eu", "access", "allow", "projector", "read", "$forgotten")
    for user in ["projector", "limited"]:
        store.must("eu", "access", "allow", user, "read", "*")
        store.must("eu", "access", "password", user, input="correct horse")
        store.must("eu", "access", "assign", user, user, "--regions=2")
    database.ask("postgres", "CREATE ROLE reader LOGIN PASSWORD 'secret'; ALTER ROLE reader SET default_transaction_read_only = on")
    seal = partial(store.seal, by="us", flags="--accept-loss=test")

    @contextmanager
    def bench_of(language: str) -> Iterator[Bench]:
        with Bench(language, project, store, database.url("postgres")) as bench:
            try:
                yield bench
            except Exception as error:
                print(f"{bench.category} has failed with {error!r}; its log:\n{bench.log.read_text()}")
                raise

    def run(check: Callable[[Bench, str], None], language: str, kind: str) -> None:
        with bench_of(language) as bench:
            check(bench, kind)

    with ThreadPoolExecutor(10) as threads:
        runs = [[threads.submit(run, check, language, kind) for language in LANGUAGES for kind in kinds] for check, kinds in CHECKS]
        for (check, _), futures in zip(CHECKS, runs, strict=True):
            for each in futures:
                each.result()
            print("ok ", check.__name__.replace("_", " "), flush=True)
        for plot, kinds in [(conflicts, ["sqlite"]), (lost_events, KINDS)]:
            with ExitStack() as stack:
                stories = [plot(stack.enter_context(bench_of(language)), kind) for language in LANGUAGES for kind in kinds]
                while step := list(threads.map(lambda story: next(story, None), stories))[0]:
                    fault, region = step
                    {"kill": store.kill, "start": store.start, "seal": seal}[fault](region)
    print("ok  a projection waits for the outcome of a conflict, and leaves the loser out")
    print("ok  missing events are shown, undone, and count once if they return; lost events are undone")
