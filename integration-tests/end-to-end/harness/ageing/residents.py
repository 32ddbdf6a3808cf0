"""Clients of every protocol that stay connected and exchange a tiny message now and then."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from threading import Event, Lock

import pika  # type: ignore[import-untyped, import-not-found, unused-ignore]
import proton  # type: ignore[import-not-found, unused-ignore]

from harness import TIMEOUT_SECONDS, Http, eventually, run_cli
from harness.amqp10_client import Amqp10Client
from harness.churn.cluster import ADMIN, ALL_RIGHTS, PASSWORD, Cluster
from harness.mqtt_client import MqttClient
from harness.rules.broker import native
from harness.stomp_client import StompClient
from harness.stream_client import StreamClient

BODY = b"tick"
LOGIN = (ADMIN, PASSWORD)
# Churn deletes the topic log of `/`.
HOST = "residents"
HEARTBEAT_SECONDS = 5


class Residents:
    """Each broker leads one queue, so that each follows the other two."""

    def __init__(self, cluster: Cluster, cleanup: ExitStack) -> None:
        first, second, third = cluster.brokers
        self._sent = 0
        add_host(cluster)
        url = f"amqp://{ADMIN}:{PASSWORD}@{first['amqp']}/{HOST}?heartbeat=0"
        amqp = cleanup.enter_context(pika.BlockingConnection(pika.URLParameters(url)))
        self._amqp = amqp.channel()
        self._amqp.confirm_delivery()
        self._amqp.queue_declare("events", durable=True, arguments={"x-queue-type": "stream"})
        for number in (1, 2, 3):
            self._amqp.queue_declare(f"jobs-{number}", durable=True)
            pin(cluster, f"jobs-{number}", number)
        self._jobs = self._amqp.consume("jobs-2", inactivity_timeout=TIMEOUT_SECONDS)

        terms = {"virtual_host": HOST, "user": ADMIN, "password": PASSWORD}
        self._native = native.Connection(first["clients"], timeout=TIMEOUT_SECONDS, **terms)
        cleanup.callback(self._native.close)
        self._producer = self._native.attach_producer()
        self._native.attach_consumer("jobs-1")
        self._native_lock, stop = Lock(), Event()
        beating = cleanup.enter_context(ThreadPoolExecutor(1)).submit(self._send_heartbeats, stop)
        cleanup.callback(beating.result)
        cleanup.callback(stop.set)

        self._amqp10 = Amqp10Client(f"amqp://{second['amqp']}", HOST, LOGIN)
        cleanup.callback(self._amqp10.close)
        self._receiver = self._amqp10.receiver("/queues/jobs-3", 1)

        login = (f"{HOST}:{ADMIN}", PASSWORD)
        self._device = MqttClient(f"mqtt://{second['mqtt']}", "resident", True, login)
        cleanup.callback(self._device.close)
        self._device.subscribe("ticks/#")

        self._browser = StompClient(f"stomp://{third['stomp']}", LOGIN, HOST)
        cleanup.callback(self._browser.close)
        self._browser.subscribe("/topic/ticks.#")

        self._stream = StreamClient(third["rabbitmq-stream"])
        cleanup.callback(self._stream.close)
        self._stream.log_in(*LOGIN, HOST)
        self._stream.declare_publisher(1, "events")
        self._stream.subscribe(1, "events", credit=0xFFFF)

    def tick(self) -> None:
        """Sends and receives one message with each protocol."""
        self._sent += 1
        with self._native_lock:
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

    def _send_heartbeats(self, stop: Event) -> None:
        """A round of churn can last longer than a native client may be silent."""
        while not stop.wait(HEARTBEAT_SECONDS):
            with self._native_lock:
                self._native.send([native.HEARTBEAT])


def add_host(cluster: Cluster) -> None:
    cluster.api("PUT", f"vhosts/{HOST}", {})
    cluster.api("PUT", f"permissions/{HOST}/{ADMIN}", ALL_RIGHTS)
    for broker in cluster.brokers:
        wait_for_access(Http(f"http://{broker['http']}", LOGIN))


def wait_for_access(http: Http) -> None:
    path = f"/api/permissions/{HOST}/{ADMIN}"
    eventually("the broker knows the permissions", lambda: http.get(path).status == 200)


def pin(cluster: Cluster, queue: str, leader: int) -> None:
    password = cluster.servers[0].path / "password"
    password.touch(0o600)
    password.write_text(PASSWORD)
    login = [f"--user={ADMIN}", f"--password-file={password}"]
    placement = ["--brokers=1,2,3", f"--leader={leader}", "--pin"]
    target = [f"--connect={cluster.brokers[0]['clients']}", f"--vhost={HOST}"]
    run_cli("queue", "move", queue, *placement, *target, *login)
