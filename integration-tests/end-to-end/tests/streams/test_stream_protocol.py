"""The stream protocol with rstream, and its connections in the HTTP API."""

import re
import subprocess
import sys
from urllib.parse import quote, urlsplit

from harness import REPOSITORY, TIMEOUT_SECONDS, ClusterTest, eventually
from harness.stream_client import Key, StreamClient, StreamError, listed, string

MANUAL = REPOSITORY / "docs/use/stream-protocol.md"


class StreamProtocol(ClusterTest):
    brokers = 1

    def test_the_example_in_the_manual_works(self):
        example = re.search(r"```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)[1]
        port = urlsplit(self.cluster.broker(1).stream_url).port
        command = [sys.executable, "-c", example.replace("5552", str(port))]
        printed = subprocess.check_output(command, text=True, timeout=TIMEOUT_SECONDS)
        self.assertEqual(printed, "0 order 17\n")

    def connect(self):
        client = StreamClient(urlsplit(self.cluster.broker(1).stream_url).netloc)
        self.addCleanup(client.close)
        client.log_in("guest", "guest", "/")
        return client

    def test_a_connection_is_listed_with_its_publisher_and_consumer(self):
        http, client = self.cluster.broker(1).http, self.connect()
        client.call(Key.CREATE, string("listed") + listed())
        client.declare_publisher(3, "listed", "billing")
        client.subscribe(7, "listed", credit=1)
        client.publish(3, b"first")
        client.receive()
        client.declare_publisher(4, "listed")
        client.publish(4, b"unread")

        def columns(path, *keys):
            return [tuple(row[key] for key in keys) for row in http.get(f"/api/{path}").json]

        self.assertIn(("stream",), columns("connections", "protocol"))
        self.assertIn(("stream.subid-7",), columns("consumers", "consumer_tag"))
        publishers = columns("stream/publishers/%2F/listed", "reference", "confirmed")
        self.assertEqual(publishers, [("billing", 1), ("", 1)])
        owner = http.get("/api/stream/publishers/%2F/listed").json[0]["connection_details"]["name"]
        self.assertIn((owner,), columns("stream/connections/%2F", "name"))
        path = f"stream/connections/%2F/{quote(owner)}"
        consumers = columns(f"{path}/consumers", "subscription_id", "consumed", "offset_lag")
        self.assertEqual(consumers, [(7, 1, 1)])

        client.store_offset("audit", "listed", 1)
        tracking = "/api/stream/%2F/listed/tracking"
        eventually("it is stored", lambda: http.get(tracking).json["offsets"] == {"audit": 1})
        self.assertEqual(http.delete(f"/api/{path}").status, 204)
        eventually("it is closed", lambda: http.get(f"/api/{path}/publishers").status == 404)

    def test_routes_come_from_the_exchange(self):
        http, client = self.cluster.broker(1).http, self.connect()
        client.call(Key.CREATE, string("europe") + listed())
        for pattern in ("eu.*", "uk"):
            http.post("/api/bindings/%2F/e/amq.topic/q/europe", {"routing_key": pattern})
        for key, streams in (("eu.at", ["europe"]), ("uk", ["europe"]), ("us", [])):
            routes = client.call(Key.ROUTE, string(key) + string("amq.topic"))
            self.assertEqual(routes, listed(*map(string, streams)))

    def test_a_stream_must_retain_something(self):
        arguments = listed(string("max-length-bytes") + string("0"))
        with self.assertRaisesRegex(StreamError, "code 17"):
            self.connect().call(Key.CREATE, string("sieve") + arguments)
