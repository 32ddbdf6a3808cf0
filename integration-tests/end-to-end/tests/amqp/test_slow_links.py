"""Large messages over slow links, on every protocol, and uploads that compete for memory."""

import socket
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pika
from harness import TIMEOUT_SECONDS, Http, eventually
from harness.mqtt_client import MqttClient
from harness.server import Server
from harness.stomp_client import StompClient

from tests.amqp.test_amqp10 import connected

LOGIN = ("admin", "password")
# It takes ten times the frame timeout, and each AMQP frame takes more than twice that timeout.
PICTURE_BYTES = 500_000
BYTES_PER_SECOND = 50_000


def copy(source, sink, bytes_per_second):
    with suppress(OSError), source:
        while data := source.recv(5_000):
            sink.sendall(data)
            time.sleep(len(data) / bytes_per_second)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)


class BrokerTest(unittest.TestCase):
    flags = ()

    def setUp(self):
        listeners = ("mqtt", "stomp", "websocket")
        self.server = self.enterContext(Server(*self.flags, listeners=listeners, admin=LOGIN))
        self.http = Http(f"http://{self.server.addresses['http']}", LOGIN)
        self.channel().queue_declare("pictures", durable=True)

    def channel(self, address=None):
        url = f"amqp://{':'.join(LOGIN)}@{address or self.server.addresses['amqp']}/%2F?heartbeat=0"
        channel = pika.BlockingConnection(pika.URLParameters(url)).channel()
        channel.confirm_delivery()
        return channel

    def depth(self):
        return self.channel().queue_declare("pictures", passive=True).method.message_count

    def begin_upload(self, sent_bytes):
        """Sends a part of a body of 16 MB, for as long as the broker reads it."""
        channel = self.channel()
        number = channel.channel_number
        method = pika.frame.Method(number, pika.spec.Basic.Publish(routing_key="pictures"))
        header = pika.frame.Header(number, 16_000_000, pika.BasicProperties())
        body = pika.frame.Body(number, bytes(100_000)).marshal() * (sent_bytes // 100_000)
        wire = channel.connection._impl._transport._sock
        wire.settimeout(2)
        with suppress(TimeoutError):
            wire.sendall(method.marshal() + header.marshal() + body)
        wire.setblocking(False)
        return channel.connection


class SlowLinks(BrokerTest):
    flags = ("--frame-timeout=1s",)

    def slow_link(self, name):
        """The address of a proxy for one connection, which paces what the client sends."""
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        host, port = self.server.addresses[name].split(":")

        def serve():
            client, broker = listener.accept()[0], socket.create_connection((host, int(port)))
            threading.Thread(target=copy, args=(broker, client, 1e9), daemon=True).start()
            copy(client, broker, BYTES_PER_SECOND)

        threading.Thread(target=serve, daemon=True).start()
        return f"127.0.0.1:{listener.getsockname()[1]}"

    def test_a_picture_arrives_on_every_protocol(self):
        self.channel().queue_bind("pictures", "amq.topic", "gate")
        picture = bytes(PICTURE_BYTES)

        def amqp():
            self.channel(self.slow_link("amqp")).basic_publish("", "pictures", picture)

        def amqp10():
            script = f"""
                const sender = connection.open_sender("/queues/pictures");
                await next(sender, "sendable");
                sender.send({{ body: "x".repeat({len(picture)}) }});
                await next(sender, "accepted");
                return true;"""
            port = int(self.slow_link("amqp").split(":")[1])
            connected(script, port, username=LOGIN[0], password=LOGIN[1])

        def mqtt(url):
            client = MqttClient(url, url, login=LOGIN)
            self.addCleanup(client.close)
            self.assertTrue(client.publish("gate", "x" * len(picture)))

        def stomp():
            client = StompClient(f"stomp://{self.slow_link('stomp')}", LOGIN)
            self.addCleanup(client.close)
            client.publish("/queue/pictures", picture)

        senders = [
            amqp,
            amqp10,
            stomp,
            lambda: mqtt(f"mqtt://{self.slow_link('mqtt')}"),
            lambda: mqtt(f"ws://{self.slow_link('ws')}/mqtt"),
        ]
        with ThreadPoolExecutor(len(senders)) as threads:
            for sent in [threads.submit(sender) for sender in senders]:
                sent.result(TIMEOUT_SECONDS)
        self.assertEqual(self.depth(), len(senders))

    def test_a_stalled_body_times_out(self):
        connection = self.begin_upload(200_000)
        with self.assertRaisesRegex(pika.exceptions.ConnectionClosedByBroker, "frame-timeout"):
            connection.sleep(TIMEOUT_SECONDS)


class FullPool(BrokerTest):
    flags = ("--memory-limit=256MiB", "--frame-timeout=5m")

    def test_more_large_messages_at_once_than_fit_all_arrive(self):
        def publish(channel):
            channel.basic_publish("", "pictures", bytes(16_000_000))

        channels = [self.channel() for _ in range(8)]
        with ThreadPoolExecutor(len(channels)) as threads:
            list(threads.map(publish, channels, timeout=TIMEOUT_SECONDS))
        self.assertEqual(self.depth(), len(channels))

    def test_a_waiting_publisher_is_told_and_a_smaller_message_passes(self):
        stalled = [self.begin_upload(15_000_000) for _ in range(5)]
        blocked = []
        stalled[-1].add_on_connection_blocked_callback(lambda _, frame: blocked.append(frame))
        eventually("an upload waits", lambda: stalled[-1].process_data_events(0) or blocked)
        self.assertIn("large messages", blocked[0].method.reason)
        self.channel().basic_publish("", "pictures", bytes(200_000))
        self.assertEqual(self.depth(), 1)
