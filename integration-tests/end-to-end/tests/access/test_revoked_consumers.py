"""Running consumers of every kind, while a login service denies their user or is down."""

import os
import subprocess
import threading
import time
import unittest
from contextlib import closing

import pika
from harness import binary, eventually
from harness.amqp10_client import Amqp10Client
from harness.login_service import KINDS, PASSWORD, LoginService
from harness.mqtt_client import MqttClient
from harness.server import Server
from harness.stomp_client import StompClient
from harness.stream_client import StreamClient

ADMIN = ("admin", "crocus")
ANN = ("ann", PASSWORD)
QUEUES = ("amqp-queue", "amqp10-queue", "stomp-queue", "native-queue")
STREAMS = ("amqp-stream", "stream-stream", "native-stream")
TOPICS = ("mqtt-topic", "stomp-topic")
SOURCES = (*QUEUES, *STREAMS, *TOPICS)


class Consumer(threading.Thread):
    """Collects what `receive` returns, until it fails."""

    def __init__(self, receive):
        super().__init__(daemon=True)
        self.receive = receive
        self.received = b""
        self.error = None
        self.start()

    def run(self):
        try:
            while True:
                self.received += self.receive()
        except Exception as error:  # noqa: BLE001 (the test checks what ended the thread)
            self.error = error


class RevokedConsumers(unittest.TestCase):
    def setUp(self):
        self.service = self.enterContext(closing(LoginService()))
        paths = "".join(f'{kind}-path = "{self.service.url(kind)}"\n' for kind in KINDS)
        config = f'[login-service]\nplaintext = true\ncache-ttl = "4s"\noutage-grace = "0s"\n{paths}'
        server = Server(listeners=["mqtt", "stomp", "stream"], admin=ADMIN, config=config)
        self.server = self.enterContext(server)
        self.admin = self.enterContext(self.connect(ADMIN)).channel()
        self.admin.confirm_delivery()
        for name in (*QUEUES, *STREAMS):
            arguments = {"x-queue-type": "stream"} if name in STREAMS else {}
            self.admin.queue_declare(name, durable=True, arguments=arguments)
        starts = {name: getattr(self, name.split("-")[0]) for name in SOURCES}
        self.consumers = {name: Consumer(start(name)) for name, start in starts.items()}
        self.assert_all_receive(b"<first>")

    def connect(self, login):
        port, credentials = self.server.port("amqp"), pika.PlainCredentials(*login)
        address = pika.ConnectionParameters("127.0.0.1", port, credentials=credentials)
        return pika.BlockingConnection(address)

    def url(self, protocol):
        return f"{protocol}://127.0.0.1:{self.server.port(protocol)}"

    def amqp(self, name):
        channel = self.connect(ANN).channel()
        channel.basic_qos(prefetch_count=1000)
        arguments = {"x-stream-offset": "first"} if name in STREAMS else {}
        deliveries = channel.consume(name, arguments=arguments)
        return lambda: next(deliveries)[2]

    def amqp10(self, name):
        client = self.enterContext(closing(Amqp10Client(self.url("amqp"), login=ANN)))
        link = client.receiver(f"/queues/{name}", 10)

        def receive():
            # The body is a view that is valid only while its message lives.
            message, _ = client.receive(link)
            return bytes(message.body)

        return receive

    def mqtt(self, name):
        client = MqttClient(self.url("mqtt"), "device", True, ANN)
        client.subscribe(name)
        return lambda: client.receive().payload

    def stomp(self, name):
        client = self.enterContext(closing(StompClient(self.url("stomp"), ANN)))
        client.subscribe(f"/topic/{name}" if name in TOPICS else f"/amq/queue/{name}")
        return lambda: client.receive().body

    def stream(self, name):
        client = StreamClient(self.server.addresses["rabbitmq-stream"])
        client.log_in(*ANN, "/")
        client.subscribe(0, name, credit=10_000)
        return client.receive

    def native(self, name):
        verb = ["stream", "read", "--from=first"] if name in STREAMS else ["consume"]
        login = [f"--connect={self.server.addresses['clients']}", "--user=ann", "--send-password"]
        command = [binary(), *verb, name, "--follow", *login]
        env = {**os.environ, "BELLWETHER_PASSWORD": PASSWORD}
        pipe = subprocess.PIPE
        process = self.enterContext(subprocess.Popen(command, env=env, stdout=pipe, stderr=pipe))
        self.addCleanup(process.kill)

        def receive():
            if line := process.stdout.readline():
                return line
            raise ConnectionError(process.stderr.read())

        return receive

    def publish(self, body):
        for name in SOURCES:
            self.admin.basic_publish("amq.topic" if name in TOPICS else "", name, body)

    def lacking(self, body):
        return {name: it.error for name, it in self.consumers.items() if body not in it.received}

    def assert_all_receive(self, body):
        self.publish(body)
        self.assert_all_have(body)

    def assert_all_have(self, body):
        eventually("all have it", lambda: all(self.lacking(body).values()))
        self.assertEqual(self.lacking(body), {})

    def publish_until(self, what, condition):
        eventually(what, lambda: self.publish(b"tick") or condition())

    def deny_until_all_are_held(self):
        self.service.denied = set(SOURCES)
        self.publish_until("all are held", self.are_all_held)
        self.publish(b"<held>")

    def are_all_held(self):
        return self.server.log.read_text().count("holding the deliveries") == len(SOURCES)

    def test_a_slow_denial_lets_nothing_through_to_idle_consumers(self):
        self.service.denied = set(SOURCES)
        self.service.delay = 1.2
        # Nothing shows that an answer has expired, because an idle consumer causes no request.
        time.sleep(6)
        self.publish(b"<held>")
        eventually("all are held", self.are_all_held)
        self.assertEqual(set(self.lacking(b"<held>")), set(SOURCES))

    def test_a_lasting_denial_ends_them_and_loses_nothing(self):
        self.deny_until_all_are_held()
        eventually("all have ended", lambda: all(it.error for it in self.consumers.values()))
        self.assertEqual(set(self.lacking(b"<held>")), set(SOURCES))
        for name, consumer in self.consumers.items():
            reason = "ended the socket" if name == "stream-stream" else "may not read"
            self.assertIn(reason, str(consumer.error), name)
        for name in QUEUES:
            eventually(
                f"{name} has it", lambda name=name: self.admin.basic_get(name, True)[2] == b"<held>"
            )

    def test_a_short_denial_only_delays_their_messages(self):
        self.deny_until_all_are_held()
        self.service.denied = set()
        self.assert_all_have(b"<held>")

    def test_an_outage_holds_nothing(self):
        self.service.failing.update(KINDS)
        self.service.requests.clear()

        def have_all_failed_twice():
            asked = [it.get("routing_key") or it["name"] for _, it in self.service.requests]
            return all(asked.count(name) >= 2 for name in SOURCES)

        self.publish_until("the outage has lasted", have_all_failed_twice)
        self.assert_all_receive(b"<during>")


class RevokedFleet(unittest.TestCase):
    def test_a_broadcast_waits_for_checks_that_together_outlast_the_timeout(self):
        service = self.enterContext(closing(LoginService()))
        paths = "".join(f'{kind}-path = "{service.url(kind)}"\n' for kind in KINDS)
        config = f'[login-service]\nplaintext = true\ncache-ttl = "2s"\ntimeout = "2s"\n{paths}'
        server = self.enterContext(Server(listeners=["mqtt"], admin=ADMIN, config=config))
        url = f"mqtt://127.0.0.1:{server.port('mqtt')}"
        devices = []
        for number in range(64):
            device = MqttClient(url, f"device{number}", True, (f"device{number}", PASSWORD))
            device.subscribe("firmware")
            devices.append(Consumer(lambda device=device: device.receive().payload))
        service.denied = {"firmware"}
        service.delay = 0.4
        # Nothing shows that an answer has expired, because an idle consumer causes no request.
        time.sleep(3)
        address = pika.ConnectionParameters(
            "127.0.0.1", server.port("amqp"), credentials=pika.PlainCredentials(*ADMIN)
        )
        with pika.BlockingConnection(address) as admin:
            admin.channel().basic_publish("amq.topic", "firmware", b"image")

        def are_all_held():
            return server.log.read_text().count("holding the deliveries") == len(devices)

        eventually("all are held", are_all_held)
        self.assertEqual([device.received for device in devices], [b""] * len(devices))
