"""Objects that are created, used and deleted must leave nothing behind."""

import os
import time
import unittest
from contextlib import ExitStack

from harness.churn.cluster import Cluster
from harness.churn.workload import BODY, Round

# Pooled internal connections hold these until they have been idle for up to 105 s.
HELD_BY_CONNECTIONS = {"tasks", "connections", "client_outboxes"}
# The connections between brokers stay, and keep write buffers of less than one message in all.
SLACK = {"client_outboxes": len(BODY) - 1}
SETTLE_SECONDS = 180


class Churn(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster(cls.enterClassContext(ExitStack()))
        cls.nodes = cls.cluster.nodes()
        for broker in range(len(cls.cluster.brokers)):
            Round(cls.cluster, f"app-{broker}", "/", broker).run()
            Round(cls.cluster, f"owner-{broker}", f"tenant-{broker}", broker).run()

    def assert_vanishes(self, leftovers):
        deadline = time.monotonic() + SETTLE_SECONDS
        while found := leftovers():
            self.assertLess(time.monotonic(), deadline, f"left behind: {found}")
            time.sleep(1)

    def grown(self, ignored=()):
        before = self.cluster.initial_levels
        return [
            f"{name} of broker {broker} from {before[broker, name]} to {level}"
            for (broker, name), level in self.cluster.levels().items()
            if level > before[broker, name] + SLACK.get(name, 0) and name not in ignored
        ]

    def test_zookeeper_keeps_no_node(self):
        self.assert_vanishes(lambda: self.cluster.nodes() - self.nodes)

    def test_memory_pools_and_live_disk_bytes_return(self):
        self.assert_vanishes(lambda: self.grown(ignored=HELD_BY_CONNECTIONS))

    @unittest.skipUnless(os.environ.get("SLOW_TESTS"), "only with ./test.sh --full")
    def test_tasks_and_connection_buffers_return(self):
        self.assert_vanishes(self.grown)
