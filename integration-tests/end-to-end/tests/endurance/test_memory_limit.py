"""Resident memory under publishers that together send several times `memory-limit`."""

import re
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pika
import proton
from harness import TIMEOUT_SECONDS, Http, eventually
from harness.amqp10_client import Amqp10Client
from harness.mqtt_client import MqttClient
from harness.releases.cluster import start_zookeeper
from harness.server import Server
from harness.stomp_client import StompClient

MIB = 1 << 20
LIMIT = 128 * MIB
LARGEST = 16 * MIB - 1024
QUEUES = 40
LOGIN = ("app", "only-for-this-test")


def status_bytes(pid, key):
    return 1024 * int(re.search(rf"{key}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1])


class OneBroker(unittest.TestCase):
    @classmethod
    def start(cls, *flags, **options):
        flags = (f"--memory-limit={LIMIT}", *flags)
        listeners = ("mqtt", "stomp", "admin", *options.pop("listeners", ()))
        return cls.enterClassContext(Server(*flags, listeners=listeners, **options))

    @classmethod
    def setUpClass(cls):
        cls.brokers = [cls.start(admin=LOGIN)]

    def setUp(self):
        self.app = self.channel()

    def broker(self, number):
        """Clients are spread over the brokers, so most do not reach their queue's leader."""
        return self.brokers[number % len(self.brokers)]

    def url(self, scheme, number):
        return f"{scheme}://{':'.join(LOGIN)}@{self.broker(number).addresses[scheme]}/"

    def channel(self, number=0):
        url = self.url("amqp", number) + "?heartbeat=0"
        connection = pika.BlockingConnection(pika.URLParameters(url))
        self.addCleanup(lambda: connection.is_open and connection.close())
        channel = connection.channel()
        channel.confirm_delivery()
        return channel

    def declare(self, name, **arguments):
        self.app.queue_declare(name, durable=True, arguments=arguments)
        self.addCleanup(self.app.queue_delete, name)
        return name

    def fanout(self):
        queues = [self.declare(f"shop-{number}") for number in range(QUEUES)]
        for queue in queues:
            self.app.queue_bind(queue, "amq.fanout")
        return queues

    def count(self, queue):
        return self.app.queue_declare(queue, passive=True).method.message_count

    @contextmanager
    def within_the_limit(self):
        pids = [broker.pid for broker in self.brokers]
        for pid in pids:
            # This resets the peak.
            Path(f"/proc/{pid}/clear_refs").write_text("5")
        yield
        peak, pid = max((status_bytes(pid, "VmHWM"), pid) for pid in pids)
        # The size of the program depends on the build.
        data = peak - status_bytes(pid, "RssFile")
        print(f"{self.id()}: {peak / LIMIT:.2f} times the limit, {data / LIMIT:.2f} of it data")
        self.assertLess(data, 1.5 * LIMIT)

    def together(self, publishers, publish, queues):
        """Every call of `publish` must put one message into each queue."""
        with self.within_the_limit():
            with ThreadPoolExecutor(publishers) as threads:
                list(threads.map(publish, range(publishers)))
            for queue in queues:
                eventually(f"{queue} has them", lambda it=queue: self.count(it) == publishers)

    def over_amqp(self, publishers, exchange, key, size, queues):
        channels, body = [self.channel(number) for number in range(publishers)], bytes(size)
        self.together(publishers, lambda it: channels[it].basic_publish(exchange, key, body), queues)

    def test_amqp_fanout(self):
        self.over_amqp(8, "amq.fanout", "", MIB, self.fanout())

    def test_amqp_largest_messages(self):
        self.over_amqp(15, "", "scans", LARGEST, [self.declare("scans")])

    def test_amqp10_largest_messages(self):
        message = bytes(LARGEST)

        def publish(number):
            with closing(Amqp10Client(self.url("amqp", number), login=LOGIN)) as client:
                outcome = client.send(proton.Message(address="/queues/scans", body=message))
                self.assertEqual(outcome, proton.Delivery.ACCEPTED)

        self.together(12, publish, [self.declare("scans")])

    def test_mqtt_largest_messages(self):
        self.app.queue_bind(self.declare("scans"), "amq.topic", "scans")
        body = bytes(LARGEST)

        def publish(number):
            url = self.url("mqtt", number)
            with closing(MqttClient(url, f"scanner-{number}", login=LOGIN)) as client:
                self.assertTrue(client.publish("scans", body))

        self.together(12, publish, ["scans"])

    def test_stomp_burst_on_many_connections(self):
        urls = [self.url("stomp", number) for number in range(900)]
        clients = [self.enterContext(closing(StompClient(url, LOGIN))) for url in urls]
        start, body = threading.Barrier(len(clients)), bytes(120_000)

        def publish(number):
            start.wait(TIMEOUT_SECONDS)
            clients[number].publish("/amq/queue/scans", body)

        self.together(len(clients), publish, [self.declare("scans")])

    def test_native_fanout(self):
        def publish(number):
            self.broker(number).cli("publish", "--exchange=amq.fanout", stdin="x" * MIB)

        self.together(8, publish, self.fanout())

    def test_dead_letters_to_a_fanout(self):
        self.declare("expiring", **{"x-message-ttl": 0, "x-dead-letter-exchange": "amq.fanout"})
        self.over_amqp(8, "", "expiring", MIB, self.fanout())

    def test_busy_workers_stay_connected_and_get_their_messages_in_order(self):
        queues = [self.declare(f"scans-{number}") for number in range(4)]
        for queue in queues:
            for number in range(8):
                self.app.basic_publish("", queue, bytes([number]) * 4 * MIB)
        workers = [self.channel().consume(queue) for queue in queues]
        for worker in workers:
            self.assertEqual(next(worker)[2][0], 0)
        metrics = Http(f"http://{self.broker(0).addresses['admin']}", login=None)
        stalled = b"\nbellwether_client_connections_stalled 4\n"
        eventually("all are stalled", lambda: stalled in metrics.get("/metrics").body)
        self.app.basic_publish("", self.declare("other"), bytes(MIB))
        self.assertEqual(len(next(self.channel().consume("other"))[2]), MIB)
        for worker in workers:
            deliveries = [next(worker) for _ in range(7)]
            self.assertEqual([body[0] for _, _, body in deliveries], list(range(1, 8)))
            self.assertFalse(any(method.redelivered for method, _, _ in deliveries))


class ThreeBrokers(OneBroker):
    @classmethod
    def setUpClass(cls):
        directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        zookeeper = start_zookeeper(cls.enterClassContext(ExitStack()), directory)
        flag = f"--zookeeper={zookeeper}/bellwether"
        cls.brokers = [cls.start(flag, broker_id=it, listeners=["amqp"]) for it in (1, 2, 3)]
        cls.brokers[0].cli("user", "add", LOGIN[0], "--tag=administrator", stdin=LOGIN[1])
        cls.brokers[0].cli("user", "permit", LOGIN[0], "--configure=.*", "--write=.*", "--read=.*")
        apis = [Http(f"http://{broker.addresses['http']}", LOGIN) for broker in cls.brokers]
        eventually("all know the user", lambda: all(it.get("/api/whoami").status == 200 for it in apis))
