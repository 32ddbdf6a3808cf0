"""Clients of every protocol that stay connected and exchange a tiny message now and then."""

from contextlib import ExitStack, closing

import pika  # type: ignore[import-untyped, import-not-found, unused-ignore]
import proton  # type: ignore[import-not-found, unused-ignore]
from amqp10_client import Amqp10Client
from churn.cluster import ADMIN, PASSWORD, Cluster
from harness import TIMEOUT_SECONDS, eventually, run_cli
from mqtt_client import MqttClient
from rules.broker import native
from stomp_client import StompClient
from stream_client import StreamClient

BODY = b"tick"
LOGIN = (ADMIN, PASSWORD)
HEARTBEAT_MS = 60_000


class Residents:
    """Each broker leads one queue, so that each follows the other two."""

    def __init__(self, cluster: Cluster, cleanup: ExitStack) -> None:
        first, second, third = cluster.brokers
        self._sent = 0
        url = f"amqp://{ADMIN}:{PASSWORD}@{first['amqp']}/%2F?heartbeat=0"
        self._amqp = cleanup.enter_context(pika.BlockingConnection(pika.URLParameters(url))).channel()
        self._amqp.confirm_delivery()
        self._amqp.queue_declare("events", durable=True, arguments={"x-queue-type": "stream"})
        for number in (1, 2, 3):
            self._amqp.queue_declare(f"jobs-{number}", durable=True)
            pin = ["queue", "move", f"jobs-{number}", "--brokers=1,2,3", f"--leader={number}", "--pin"]
            password = cluster.servers[0].path / "password"
            password.touch(0o600)
            password.write_text(PASSWORD)
            run_cli(*pin, f"--connect={first['clients']}", f"--user={ADMIN}", f"--password-file={password}")
        eventually("broker 1 leads jobs-1", lambda: leader_of(cluster, "jobs-1").endswith("1"))
        self._jobs = self._amqp.consume("jobs-2", inactivity_timeout=TIMEOUT_SECONDS)

        login = {"user": ADMIN, "password": PASSWORD, "heartbeat_ms": HEARTBEAT_MS}
        connection = native.Connection(first["clients"], timeout=TIMEOUT_SECONDS, **login)
        self._native = cleanup.enter_context(connection)
        self._producer = self._native.attach_producer()
        self._native.attach_consumer("jobs-1")

        self._amqp10 = cleanup.enter_context(closing(Amqp10Client(f"amqp://{second['amqp']}", "/", LOGIN)))
        self._receiver = self._amqp10.receiver("/queues/jobs-3", 1)

        self._device = cleanup.enter_context(closing(MqttClient(f"mqtt://{second['mqtt']}", "resident", True, LOGIN)))
        self._device.subscribe("ticks/#")
        self._browser = cleanup.enter_context(closing(StompClient(f"stomp://{third['stomp']}", LOGIN)))
        self._browser.subscribe("/topic/ticks.#")

        self._stream = cleanup.enter_context(closing(StreamClient(third["stream"])))
        self._stream.log_in(*LOGIN, "/")
        self._stream.declare_publisher(1, "events")
        self._stream.subscribe(1, "events", credit=0xFFFF)

    def tick(self) -> None:
        """Sends and receives one message with each protocol."""
        self._sent += 1
        self._native.publish(self._producer, self._sent, "", "jobs-1", [BODY])
        self._native.confirm(self._producer, self._sent, self._sent)
        self._native.settle(native.ACK, self._native.take(1))

        self._amqp.basic_publish("", "jobs-2", BODY)
        self._amqp.basic_ack(next(self._jobs)[0].delivery_tag)

        self._amqp10.send(proton.Message(BODY, address="/queues/jobs-3"))
        self._amqp10.settle(self._amqp10.receive(self._receiver)[1], proton.Delivery.ACCEPTED)

        assert self._device.publish(f"ticks/{self._sent}", BODY)
        assert (self._device.receive().payload, self._browser.receive().body) == (BODY, BODY)

        self._stream.publish(1, proton.Message(BODY).encode())
        assert BODY in self._stream.receive()
        self._stream.store_offset("resident", "events", self._sent - 1)


def leader_of(cluster: Cluster, queue: str) -> str:
    return str(cluster.api("GET", f"queues/%2F/{queue}").get("node"))
