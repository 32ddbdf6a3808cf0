"""Gives each test a virtual host to fill over AMQP, back up, lose and restore."""

import json
import subprocess
from itertools import islice
from typing import Any

import pika  # type: ignore[import-untyped, import-not-found, unused-ignore]

from harness import TIMEOUT_SECONDS, ClusterTest, binary, eventually


def prefixed(arguments: dict[str, Any]) -> dict[str, Any]:
    return {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}


class BackupTest(ClusterTest):
    def setUp(self) -> None:
        self.vhost = self._testMethodName
        self.file = self.cluster.path / self.vhost
        self.expect(201, self.http.put(f"/api/vhosts/{self.vhost}", {}))
        self.connect()
        self.addCleanup(self.disconnect)

    def connect(self) -> None:
        parameters = pika.URLParameters(self.cluster.broker(1).amqp_url)
        parameters.virtual_host, parameters.heartbeat = self.vhost, 0
        self.channel = pika.BlockingConnection(parameters).channel()
        self.channel.confirm_delivery()

    def disconnect(self) -> None:
        if self.channel.connection.is_open:
            self.channel.connection.close()

    def attempt(self, line: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a command in the virtual host. `FILE` stands for the backup's path."""
        words = [word.replace("FILE", str(self.file)) for word in line.split()]
        addresses = ",".join(broker.address for broker in self.cluster.brokers)
        command = [binary(), *words, "--json", "--vhost", self.vhost, "--connect", addresses]
        return subprocess.run(
            command,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )

    def cli(self, line: str, stdin: str = "") -> Any:
        done = self.attempt(line, stdin)
        self.assertEqual(done.returncode, 0, done.stderr)
        return json.loads(done.stdout.splitlines()[-1])

    def back_up_and_lose(self) -> None:
        """Leaves only the restored definitions."""
        self.cli("backup --data FILE")
        self.cli("backup FILE.json")
        self.disconnect()
        self.expect(204, self.http.delete(f"/api/vhosts/{self.vhost}"))
        self.cli("restore FILE.json")
        self.connect()

    def round_trip(self) -> None:
        self.back_up_and_lose()
        self.assertEqual(self.cli("restore --data FILE")["warnings"], [])

    def declare(self, queue: str, *binding: str, **arguments: Any) -> None:
        self.channel.queue_declare(queue, durable=True, arguments=prefixed(arguments))
        if binding:
            self.channel.queue_bind(queue, *binding)

    def publish(self, exchange: str, key: str, *bodies: object, **properties: Any) -> None:
        for body in bodies:
            self.channel.basic_publish(exchange, key, str(body), pika.BasicProperties(**properties))

    def receive(self, queue: str, count: int, ack: bool = True, **arguments: Any) -> list[Any]:
        """The method, properties and body of the next deliveries."""
        self.channel.basic_qos(prefetch_count=count)
        deliveries = self.channel.consume(
            queue, arguments=prefixed(arguments), inactivity_timeout=TIMEOUT_SECONDS
        )
        got: list[Any] = []
        for method, properties, body in islice(deliveries, count):
            self.assertIsNotNone(method, f"{queue} delivered only {got}")
            got.append((method, properties, body.decode().strip()))
            if ack:
                self.channel.basic_ack(method.delivery_tag)
        self.channel.cancel()
        return got

    def bodies(self, queue: str, count: int, **arguments: Any) -> list[str]:
        return [body for _, _, body in self.receive(queue, count, **arguments)]

    def counts(self, queue: str) -> Any:
        return self.cli(f"queue describe {queue}")["counts"]

    def wait_for(self, queue: str, **counts: int) -> None:
        eventually(f"{queue} has {counts}", lambda: counts.items() <= self.counts(queue).items())

    def browse(self, queue: str) -> list[Any]:
        """The messages, without their offsets, which a restored queue does not keep."""
        page = self.expect(
            200, self.http.get(f"/api/bellwether/queues/{self.vhost}/{queue}/messages")
        )
        return [item | {"offset": None} for item in page["items"]]
