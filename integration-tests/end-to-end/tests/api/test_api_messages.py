"""Publishing and getting messages over HTTP."""

import base64
import json
import os
import signal
import socket

from amqpstorm import UriConnection
from harness import ClusterTest, eventually

PROPERTIES = {
    "content_type": "text/plain",
    "content_encoding": "utf-8",
    "delivery_mode": 2,
    "priority": 10,
    "correlation_id": "c",
    "reply_to": "r",
    "expiration": "600000",
    "message_id": "m",
    "user_id": "guest",
    "app_id": "a",
    "headers": {"n": -3, "list": [True, "é", {"inner": 1}]},
}


class Messages(ClusterTest):
    brokers = 3

    def setUp(self):
        self.queue = self.id().rsplit(".", 1)[1]
        self.path = f"/api/queues/%2F/{self.queue}"

    def declare(self, **arguments):
        self.expect(201, self.http.put(self.path, {"arguments": arguments}))

    def publish(self, payload, exchange="amq.default", **fields):
        body = {"routing_key": self.queue, "payload": payload, "properties": {}, **fields}
        return self.http.post(f"/api/exchanges/%2F/{exchange}/publish", body)

    def get(self, ackmode, count=100, path=None, **fields):
        body = {"count": count, "ackmode": ackmode, "encoding": "auto", **fields}
        return self.expect(200, self.http.post(f"{path or self.path}/get", body))

    def payloads(self, ackmode, count=100, path=None):
        return [message["payload"] for message in self.get(ackmode, count, path)]

    def test_routed_means_stored(self):
        self.assertEqual(self.expect(200, self.publish("early")), {"routed": False})
        self.assertEqual(self.expect(200, self.publish("x", "amq.direct")), {"routed": False})
        self.expect(404, self.publish("x", "absent"))
        self.declare(**{"x-max-length": 1, "x-overflow": "reject-publish"})
        self.assertEqual(self.expect(200, self.publish("kept")), {"routed": True})
        self.expect(400, self.publish("over the limit"))
        self.assertEqual(self.payloads("ack_requeue_false"), ["kept"])
        self.assertEqual(self.expect(200, self.publish("again")), {"routed": True})

    def test_properties_round_trip_with_amqp(self):
        self.declare()
        with UriConnection(self.cluster.broker(2).amqp_url) as connection:
            channel = connection.channel()
            channel.confirm_deliveries()
            self.expect(200, self.publish("out", properties=PROPERTIES))
            message = channel.basic.get(self.queue, no_ack=True)
            self.assertEqual(message.body, "out")
            self.assertEqual({name: message.properties[name] for name in PROPERTIES}, PROPERTIES)
            channel.basic.publish("in", self.queue, properties=dict(PROPERTIES))
        for ackmode in ("ack_requeue_true", "ack_requeue_false"):
            self.assertEqual(self.get(ackmode)[0]["properties"], PROPERTIES)

    def test_get_with_requeue_changes_nothing(self):
        self.declare(**{"x-delivery-limit": 1})
        for payload in "abc":
            self.publish(payload)
        for ackmode in ("ack_requeue_true", "reject_requeue_true") * 2:
            self.assertEqual(self.payloads(ackmode, 2), ["a", "b"])
        self.assertEqual([m["message_count"] for m in self.get("ack_requeue_true")], [2, 1, 0])
        self.assertEqual(self.payloads("ack_requeue_false", 2), ["a", "b"])
        self.assertEqual(self.payloads("ack_requeue_false"), ["c"])
        self.assertEqual(self.payloads("ack_requeue_false"), [])

    def test_get_whose_client_has_left_removes_nothing(self):
        self.declare()
        for number in range(50):
            self.expect(200, self.publish(str(number)))
        body = json.dumps({"count": 50, "ackmode": "ack_requeue_false"})
        headers = {"Authorization": "Basic " + base64.b64encode(b"guest:guest").decode()}
        leader = self.cluster.broker(int(self.http.get(self.path).json["node"].split("@")[1]))
        self.http = self.cluster.broker(leader.id % 3 + 1).http
        self.assertEqual(len(self.payloads("ack_requeue_true")), 50)
        connection = self.http.connect()
        self.addCleanup(connection.close)
        # The get begins while another request is answered, and cannot end without the leader.
        self.freeze(leader)
        connection.request("POST", f"{self.path}/get", body, headers)
        self.expect(200, self.http.get("/api/whoami"))
        connection.sock.shutdown(socket.SHUT_WR)
        self.assertEqual(connection.sock.recv(1), b"")
        os.kill(leader.pid, signal.SIGCONT)
        taken = set()

        def take():
            taken.update(self.payloads("ack_requeue_false"))
            return len(taken) == 50 or None

        eventually("every message is still there", take)

    def test_rejected_message_is_dead_lettered(self):
        dead = "/api/queues/%2F/dead"
        self.expect(201, self.http.put(dead))
        self.declare(**{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
        self.publish("poison")
        self.assertEqual(self.payloads("reject_requeue_false"), ["poison"])
        (letter,) = eventually("it arrives", lambda: self.get("ack_requeue_true", path=dead))
        self.assertEqual(letter["properties"]["headers"]["x-death"][0]["reason"], "rejected")

    def test_binary_payload_is_base64_and_can_be_truncated(self):
        self.declare()
        self.publish(base64.b64encode(b"\xff\x00\x01").decode(), payload_encoding="base64")
        (message,) = self.get("ack_requeue_true", truncate=1)
        self.assertEqual((message["payload"], message["payload_bytes"]), ("/w==", 3))

    def test_get_is_bounded_in_bytes_and_leaves_the_rest(self):
        self.declare()
        for _ in range(20):
            self.expect(200, self.publish("x" * 1_000_000))
        self.assertLessEqual(len(self.get("ack_requeue_true", 2**40, truncate=1)), 18)
        taken = len(self.get("ack_requeue_false", 2**40, truncate=1))
        self.assertIn(taken, range(1, 19))
        self.assertEqual(self.http.get(self.path).json["messages"], 20 - taken)

    def test_publishing_resumes_in_a_virtual_host_that_was_added_again(self):
        message = {"routing_key": "q", "payload": "x"}
        for _ in range(2):
            self.expect(201, self.http.put("/api/vhosts/again"))
            self.expect(201, self.http.put("/api/queues/again/q"))
            published = self.http.post("/api/exchanges/again/amq.default/publish", message)
            self.assertEqual(self.expect(200, published), {"routed": True})
            self.expect(204, self.http.delete("/api/vhosts/again"))

    def test_purge_and_conditional_delete(self):
        self.declare()
        self.publish("x")
        self.expect(400, self.http.delete(f"{self.path}?if-empty=true"))
        self.expect(204, self.http.delete(f"{self.path}/contents"))
        self.expect(204, self.http.delete(f"{self.path}?if-empty=true"))

    def test_bad_requests_store_and_remove_nothing(self):
        self.declare()
        self.publish("only")
        self.expect(400, self.publish("%", payload_encoding="base64"))
        for properties in (
            {"user_id": "other"},
            {"priority": 256},
            {"expiration": "soon"},
            {"app_id": "x" * 256},
            {"headers": {"x" * 256: 1}},
            {"headers": {"many": [0] * 60_000}},
            {"headers": {"CC": ["other"]}},
        ):
            self.expect(400, self.publish("x", properties=properties))
        for body in (
            {},
            {"count": -1, "ackmode": "ack_requeue_false"},
            {"count": 1, "ackmode": ""},
        ):
            self.expect(400, self.http.post(f"{self.path}/get", body))
        self.assertEqual(self.payloads("ack_requeue_false", 0), [])
        self.assertEqual(self.payloads("ack_requeue_false"), ["only"])
