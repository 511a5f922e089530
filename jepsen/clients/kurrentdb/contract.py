"""The cases that the framework `eventsourcing` has for every store, run through its adapter for KurrentDB."""
import os
import unittest

from eventsourcing.tests import persistence
from eventsourcing_kurrentdb.recorders import KurrentDBAggregateRecorder, KurrentDBApplicationRecorder
from kurrentdbclient import KurrentDBClient


class Store:
    INITIAL_VERSION = 0

    def setUp(self):
        self.client = KurrentDBClient(os.environ["KURRENTDB_URI"])
        self.addCleanup(self.client.close)


class Aggregates(Store, persistence.AggregateRecorderTestCase):
    def create_recorder(self):
        return KurrentDBAggregateRecorder(self.client)


class Application(Store, persistence.ApplicationRecorderTestCase):
    EXPECT_CONTIGUOUS_NOTIFICATION_IDS = False
    validate_uuids = False

    def create_recorder(self):
        recorder = KurrentDBApplicationRecorder(self.client)
        recorder.validate_uuids = self.validate_uuids
        return recorder

    @unittest.skip("it needs an empty store, so the adapter's own suite leaves it out too")
    def test_insert_select(self):
        pass

    def test_insert_subscribe(self):
        self.validate_uuids = True
        self.optional_test_insert_subscribe()


if __name__ == "__main__":
    unittest.main()
