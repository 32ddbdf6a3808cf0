"""The day of history in a running cluster. Its first point takes up to a minute."""

import os
import unittest

from harness import eventually
from harness.queue_setup import QueueTest

DAY = "?lengths_age=86400&lengths_incr=60"


def lengths(http, path="/api/overview", query=DAY):
    body = http.get(path + query).json
    details = body.get("queue_totals", body).get("messages_ready_details", {})
    return {one["timestamp"]: one["sample"] for one in details.get("samples", [])}


def has_run_for_a_while(broker):
    """A broker copies the history within a second of its registration."""
    return broker.http.get(f"/api/nodes/bellwether@{broker.id}").json.get("uptime", 0) > 8_000


@unittest.skipUnless(os.environ.get("SLOW_TESTS"), "only with ./test.sh --full")
class DayHistory(QueueTest):
    brokers = 3

    def test_history_survives_a_rolling_restart_and_stays_within_its_virtual_host(self):
        self.declare("orders")
        self.cluster.cli("publish", "--queue", "orders", "a", "b", "c")
        self.cluster.add_user("other", "pencil", "management", pattern=None)
        self.cluster.cli("user", "permit", "other", "--vhost=other", "--read=.*")

        def recent():
            return lengths(self.http, query="?lengths_age=600")

        eventually("the backlog is sampled", lambda: 3 in recent().values())
        minute = (max(recent()) // 60_000 + 1) * 60_000
        for time in (minute - 30_000, minute + 5_000):
            eventually("the minute passes", lambda time=time: max(recent()) >= time)
        self.assertEqual(lengths(self.http, "/api/queues/%2F/orders")[minute], 3)

        for broker in self.cluster.brokers:
            self.cluster.wait_for_restart(self.cluster.kill(broker.id))
            eventually("the broker has settled", lambda one=broker: has_run_for_a_while(one))
        # The last one to restart has seen no other process that sampled that minute.
        self.http = self.cluster.broker(3).http
        self.assertNotIn(minute, recent())
        for path in ("/api/overview", "/api/vhosts/%2F", "/api/queues/%2F/orders"):
            self.assertEqual(lengths(self.http, path)[minute], 3)
        other = self.http.as_user("other", "pencil")
        self.expect(200, other.get("/api/overview" + DAY))
        self.assertEqual(lengths(other)[minute], 0)
