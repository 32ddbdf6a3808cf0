"""Any broker serves a caller for the whole cluster, with that caller's permissions."""

import json
from pathlib import Path

from harness import ClusterTest, eventually

PASSWORD = "correct horse"
GET_ALL = {"count": 100, "ackmode": "ack_requeue_false", "encoding": "auto"}


class GatewayTest(ClusterTest):
    brokers = 3

    def declare(self, queue):
        """Returns the id of the queue's leader, and another broker."""
        self.cluster.cli("queue", "declare", queue)
        leader = json.loads(self.cluster.cli("queue", "describe", queue, "--json"))["leader"]
        return leader, self.cluster.broker(leader % 3 + 1)

    def user(self, broker, name, pattern=".*"):
        self.cluster.add_user(name, PASSWORD, "administrator", pattern=pattern)
        http = broker.http.as_user(name, PASSWORD)
        session = {"username": name, "password": PASSWORD}

        def is_known():
            response = http.post("/api/session", session)
            return response.status == 200 and response.json["permissions"]

        eventually("the broker knows the user", is_known)
        return http

    def publish(self, http, queue, payload):
        message = {"routing_key": queue, "payload": payload, "payload_encoding": "string"}
        path = "/api/exchanges/%2F/amq.default/publish"
        self.assertTrue(self.expect(200, http.post(path, {**message, "properties": {}}))["routed"])

    def payloads(self, http, queue):
        messages = self.expect(200, http.post(f"/api/queues/%2F/{queue}/get", GET_ALL))
        return [message["payload"] for message in messages]

    def test_permissions_apply_to_a_queue_that_another_broker_leads(self):
        _, other = self.declare("remote")
        self.publish(other.http, "remote", "hello")
        stranger = self.user(other, "stranger", pattern="other")
        self.expect(401, stranger.post("/api/queues/%2F/remote/get", GET_ALL))
        self.expect(401, stranger.delete("/api/queues/%2F/remote/contents"))
        self.assertEqual(self.payloads(self.user(other, "owner"), "remote"), ["hello"])

    def test_the_leaders_audit_log_names_the_user_and_the_http_peer(self):
        leader, other = self.declare("audited")
        http = self.user(other, "auditee")
        self.expect(204, http.delete("/api/queues/%2F/audited/contents"))
        lines = Path(self.cluster.broker(leader).log).read_text().splitlines()
        purges = [line for line in lines if "audit" in line and "purge" in line]
        self.assertTrue(any("auditee" in line and "127.0.0.1" in line for line in purges), purges)

    def test_requests_go_on_when_the_leader_dies(self):
        leader, other = self.declare("failover")
        http = self.user(other, "survivor")
        self.publish(http, "failover", "before")
        killed = self.cluster.kill(leader)
        self.addCleanup(self.cluster.wait_for_restart, killed)
        self.publish(http, "failover", "after")
        self.assertEqual(self.payloads(http, "failover"), ["before", "after"])

    def test_http_callers_are_not_listed_as_connections(self):
        _, other = self.declare("unlisted")
        self.expect(204, other.http.delete("/api/queues/%2F/unlisted/contents"))
        eventually("none is listed", lambda: self.http.get("/api/connections").json == [])
