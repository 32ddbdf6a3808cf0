"""The stream protocol with rstream, and its connections in the HTTP API."""

import re
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

from harness import TIMEOUT_SECONDS, ClusterTest, eventually
from stream_client import Key, StreamClient, listed, string

MANUAL = Path(__file__).parents[2] / "docs/use/stream-protocol.md"


class StreamProtocol(ClusterTest):
    brokers = 1

    def test_the_example_in_the_manual_works(self):
        example = re.search(r"```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)[1]
        port = urlsplit(self.cluster.broker(1).stream_url).port
        command = [sys.executable, "-c", example.replace("5552", str(port))]
        printed = subprocess.check_output(command, text=True, timeout=TIMEOUT_SECONDS)
        self.assertEqual(printed, "0 order 17\n")

    def test_a_connection_and_its_consumer_are_listed(self):
        broker = self.cluster.broker(1)
        client = StreamClient(urlsplit(broker.stream_url).netloc)
        self.addCleanup(client.close)
        client.log_in("guest", "guest", "/")
        client.call(Key.CREATE, string("listed") + listed())
        client.subscribe(7, "listed")

        def column(path, key):
            return [row[key] for row in broker.http.get(f"/api/{path}").json]

        eventually("it is listed", lambda: "stream" in column("connections", "protocol"))
        self.assertIn("stream.subid-7", column("consumers", "consumer_tag"))
