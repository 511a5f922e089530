"""Runs the DCB cases that the package `eventsourcing` ships, and some more, with our recorder: `dcb_recorder.py EU US`."""
import sys
import unittest
from concurrent.futures import ThreadPoolExecutor

from anabranch import Client, Invalid, Withheld
from anabranch.eventsourcing import Recorder
from eventsourcing.dcb.api import DCBAppendCondition, DCBEvent, DCBQuery, DCBQueryItem
from eventsourcing.dcb.application import DCBApplication
from eventsourcing.dcb.tests import DCBRecorderTestCase
from eventsourcing.persistence import IntegrityError

PATIENT = {"timeout": 60, "attempt_timeout": 30, "region_patience": 60}
EVENT = DCBEvent("Happened", b"\xff", ["b", "a", "b"])
eu = Client([sys.argv[1]], region="eu", fallback_regions={"us": [sys.argv[2]]}, **PATIENT)
us = eu.in_region("us")


class Shipped(DCBRecorderTestCase):
    def test_append_read_in_the_home(self):
        self._test_append_read(Recorder(eu, "dcb-home"))

    def test_append_read_in_another_region(self):
        self._test_append_read(Recorder(us, "dcb-abroad"))

    def test_append_subscribe(self):
        # The case allows one second for a delivery, which a busy machine can miss. No other failure is retried.
        for attempts_left in (2, 1, 0):
            try:
                return self._test_append_subscribe(Recorder(eu, f"dcb-live{attempts_left}"))
            except AssertionError as error:
                if not attempts_left or str(error) != "False is not true":
                    raise


class Own(unittest.TestCase):
    def test_an_application_shares_positions_and_tags_with_another_region(self):
        with DCBApplication({"PERSISTENCE_MODULE": "anabranch.eventsourcing", "ANABRANCH_ENDPOINT": sys.argv[1]}) as app:
            head = app.recorder.append([EVENT] * 3)
            other = Recorder(us.with_session(app.factory.client.session_token()), "dcb-DCBApplication")
        self.assertEqual([(each.position, each.event) for each in other.read(after=2)], [(head, EVENT)])
        self.assertRaises(IntegrityError, other.append, [EVENT], DCBAppendCondition(after=head - 1))
        self.assertEqual(other.append([EVENT], DCBAppendCondition(after=head)), 4)

    def test_a_deleted_position_hides_no_later_event(self):
        recorder = Recorder(eu, "dcb-cut")
        recorder.append([EVENT] * 3)
        eu.truncate("dcb-cut", 2)
        self.assertRaises(IntegrityError, recorder.append, [EVENT], DCBAppendCondition(after=1))
        eu.delete("dcb-cut")
        for query in (DCBQuery(), DCBQuery([DCBQueryItem(tags=["other"])])):
            self.assertRaises(IntegrityError, recorder.append, [EVENT], DCBAppendCondition(query, after=3))
        last = recorder.append([EVENT], DCBAppendCondition(after=recorder.read().head))
        self.assertEqual([each.position for each in recorder.read(limit=1)], [last])

    def test_a_subscription_may_begin_ahead_and_another_thread_stops_it(self):
        recorder = Recorder(us, "dcb-ahead")
        with ThreadPoolExecutor() as threads, recorder.subscribe(after=2) as subscription:
            recorder.append([EVENT] * 3)
            self.assertEqual(threads.submit(next, subscription).result(60).position, 3)
            rest = threads.submit(list, subscription)
            self.assertRaises(TimeoutError, rest.result, 0.1)
        self.assertEqual(rest.result(), [])

    def test_an_excluded_region_gives_no_placeholder(self):
        Recorder(eu, "clinic-1").append([EVENT])
        eu.set_residency("clinic", ["eu"], keep_existing=True)
        Recorder(eu, "clinic-1").append([EVENT])
        recorder = Recorder(us, "clinic-1")
        self.assertEqual([each.event for each in recorder.read(limit=1)], [EVENT])
        self.assertRaises(Withheld, recorder.read)
        with recorder.subscribe() as subscription:
            self.assertEqual(next(subscription).position, 1)
            self.assertRaises(Withheld, next, subscription)

    def test_a_condition_needs_a_home(self):
        self.assertRaisesRegex(Invalid, "home", Recorder(eu, "loose-1").append, [EVENT], DCBAppendCondition())


eu.homes().declare("dcb", "eu")
assert eu.homes().await_all("dcb", 60) == []
unittest.main(argv=sys.argv[:1])
