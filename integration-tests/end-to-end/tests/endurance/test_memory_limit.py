"""Resident memory under publishers that together send several times `memory-limit`."""

import re
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import islice
from pathlib import Path

import pika
import proton
from harness import TIMEOUT_SECONDS, Http, eventually
from harness.amqp10_client import Amqp10Client
from harness.mqtt_client import MqttClient
from harness.releases.cluster import start_zookeeper
from harness.server import Server
from harness.stomp_client import StompClient, StompError
from harness.stream_client import StreamClient
from paho.mqtt.client import CallbackAPIVersion, Client, MQTTv311
from pika.exceptions import AMQPError, ChannelClosedByBroker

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
        listeners = ("mqtt", "stomp", "websocket", "stream", "admin", *options.pop("listeners", ()))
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

    def metric(self, name, number=0):
        admin = Http(f"http://{self.broker(number).addresses['admin']}", login=None)
        return float(re.search(rf"\nbellwether_{name} (\S+)", admin.get("/metrics").body.decode())[1])

    def channel(self, number=0, confirms=True):
        url = self.url("amqp", number) + "?heartbeat=0"
        connection = pika.BlockingConnection(pika.URLParameters(url))
        self.addCleanup(lambda: connection.is_open and connection.close())
        channel = connection.channel()
        if confirms:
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
        self.check_peak(pids)

    def check_peak(self, pids):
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

    def test_amqp_burst_on_many_slow_connections(self):
        queue, body = self.declare("scans"), bytes(130_000)
        method = pika.frame.Method(1, pika.spec.Basic.Publish(routing_key=queue))
        header = pika.frame.Header(1, len(body), pika.BasicProperties())
        message = b"".join(it.marshal() for it in (method, header, pika.frame.Body(1, body)))
        channels = [self.channel(confirms=False) for _ in range(900)]
        wires = [channel.connection._impl._transport._sock for channel in channels]
        with self.within_the_limit():
            for part in (message[:-10], message[-10:]):
                for wire in wires:
                    wire.settimeout(TIMEOUT_SECONDS)
                    wire.sendall(part)
                    wire.setblocking(False)
            eventually("all have arrived", lambda: self.count(queue) == len(wires))

    def test_amqp10_largest_messages(self):
        message = bytes(LARGEST)

        def publish(number):
            with closing(Amqp10Client(self.url("amqp", number), login=LOGIN)) as client:
                outcome = client.send(proton.Message(address="/queues/scans", body=message))
                self.assertEqual(outcome, proton.Delivery.ACCEPTED)

        self.together(12, publish, [self.declare("scans")])

    def over_mqtt(self, url, body):
        with closing(MqttClient(url, f"scanner-{threading.get_ident()}", login=LOGIN)) as client:
            self.assertTrue(client.publish("scans", body))

    def test_mqtt_largest_messages(self):
        self.app.queue_bind(self.declare("scans"), "amq.topic", "scans")
        body = bytes(LARGEST)
        self.together(12, lambda it: self.over_mqtt(self.url("mqtt", it), body), ["scans"])

    def test_websocket_fanout(self):
        queues, body = self.fanout(), bytes(MIB // 2)
        for queue in queues:
            self.app.queue_bind(queue, "amq.topic", "scans")
        self.together(10, lambda it: self.over_mqtt(self.url("ws", it) + "mqtt", body), queues)

    def test_stream_protocol_burst(self):
        self.declare("scans", **{"x-queue-type": "stream"})
        message = proton.Message(body=bytes(1_000_000), inferred=True).encode()
        addresses = [self.broker(number).addresses["rabbitmq-stream"] for number in range(150)]
        clients = [self.enterContext(closing(StreamClient(it))) for it in addresses]
        for client in clients:
            client.log_in(*LOGIN, "/")
            client.declare_publisher(1, "scans")
        self.together(len(clients), lambda it: clients[it].publish(1, message), ["scans"])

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

    def test_steps_to_a_fanout(self):
        self.declare("jobs")
        for _ in range(8):
            self.app.basic_publish("", "jobs", b"job")
        step = ("--raw", "--to-exchange=amq.fanout", f"--exec=head -c {MIB} /dev/zero")
        work = ("consume", "jobs", "--count=1", *step)
        self.together(8, lambda it: self.broker(it).cli(*work), self.fanout())

    def test_shovels_to_a_fanout(self):
        api = Http(f"http://{self.broker(0).addresses['http']}", LOGIN)

        def publish(number):
            ends = {"src-queue": f"in-{number}", "dest-exchange": "amq.fanout"}
            value = {"src-uri": "amqp://", "dest-uri": "amqp://", **ends}
            path = f"/api/parameters/shovel/%2F/in-{number}"
            self.assertEqual(api.put(path, {"value": value}).status, 201)
            self.addCleanup(api.delete, path)

        for number in range(8):
            self.app.basic_publish("", self.declare(f"in-{number}"), bytes(MIB))
        self.together(8, publish, self.fanout())

    def camera(self):
        """MQTT 3 cannot report a refusal, so the broker holds its messages for a full queue."""
        client = Client(CallbackAPIVersion.VERSION2, protocol=MQTTv311, reconnect_on_failure=False)
        client.username_pw_set(*LOGIN)
        client.connect("127.0.0.1", self.broker(0).port("mqtt"), keepalive=0)
        client.loop_start()
        self.addCleanup(client.disconnect)
        return client

    def test_publishes_for_a_full_queue_raise_the_alarm_and_let_a_worker_drain_it(self):
        self.declare("scans", **{"x-max-length": 1, "x-overflow": "reject-publish"})
        self.app.queue_bind("scans", "amq.topic", "scans")
        self.app.queue_bind(self.declare("results"), "amq.topic", "results")
        body, sent = bytes(4 * MIB), []
        with self.within_the_limit():
            for _ in range(40):
                sent.append(self.camera().publish("scans", body, qos=1))
            eventually("the alarm is on", lambda: self.metric("memory_above_limit"))
            self.app.basic_publish("", "results", b"small")
            self.assertTrue(self.metric("memory_above_limit"))
            worker, device = self.channel(), self.camera()
            scans = worker.consume("scans", inactivity_timeout=TIMEOUT_SECONDS)
            for method, _, scan in islice(scans, len(sent)):
                self.assertTrue(scan == body)
                worker.basic_publish("", "results", bytes(MIB))
                for size in (20_000, MIB):
                    result = device.publish("results", bytes(size), qos=1)
                    result.wait_for_publish(TIMEOUT_SECONDS)
                    self.assertTrue(result.is_published())
                worker.basic_ack(method.delivery_tag)
            eventually("all are confirmed", lambda: all(it.is_published() for it in sent))
        eventually("the alarm is off", lambda: not self.metric("memory_above_limit"))

    def test_large_uploads_finish_beside_publishes_for_a_full_queue(self):
        self.declare("scans", **{"x-max-length": 1, "x-overflow": "reject-publish"})
        self.app.queue_bind("scans", "amq.topic", "scans")
        for _ in range(17):
            self.camera().publish("scans", bytes(4 * MIB), qos=1)
        eventually("they wait", lambda: self.metric("publish_bytes_in_flight") > 64 * MIB)
        channels, body = [self.channel() for _ in range(6)], bytes(LARGEST)
        queue = self.declare("results")
        self.together(6, lambda it: channels[it].basic_publish("", queue, body), [queue])

    def test_an_idle_transaction_gives_way_to_a_smaller_one(self):
        self.declare("orders")
        idle = self.enterContext(closing(StompClient(self.url("stomp", 0), LOGIN)))
        idle.call("BEGIN", {"transaction": "1"})
        for _ in range(24):
            idle.call("SEND", {"destination": "/amq/queue/orders", "transaction": "1"}, bytes(MIB))
        first, second = self.channel(confirms=False), self.channel(confirms=False)
        for channel, mebibytes in ((first, 22), (second, 12)):
            channel.tx_select()
            for _ in range(mebibytes):
                channel.basic_publish("", "orders", bytes(MIB))
            channel.basic_qos()
        second.tx_commit()
        self.assertRaisesRegex(StompError, "rolled back", idle.receive)
        self.assertRaisesRegex(ChannelClosedByBroker, "rolled back", first.tx_commit)
        self.assertEqual(self.count("orders"), 12)

    def test_busy_workers_stay_connected_and_get_their_messages_in_order(self):
        limits = ({}, {}, {"x-max-length": 100}, {"x-message-ttl": 3_600_000})
        queues = [self.declare(f"scans-{number}", **it) for number, it in enumerate(limits)]
        for queue in queues:
            for number in range(8):
                self.app.basic_publish("", queue, bytes([number]) * 4 * MIB)
        workers = [self.channel().consume(queue) for queue in queues]
        for worker in workers:
            self.assertEqual(next(worker)[2][0], 0)
        eventually("all are stalled", lambda: self.metric("client_connections_stalled") == 4)
        self.app.basic_publish("", self.declare("other"), bytes(MIB))
        self.assertEqual(len(next(self.channel().consume("other"))[2]), MIB)
        for worker in workers:
            deliveries = [next(worker) for _ in range(7)]
            self.assertEqual([body[0] for _, _, body in deliveries], list(range(1, 8)))
            self.assertFalse(any(method.redelivered for method, _, _ in deliveries))


class StoppingBroker(unittest.TestCase):
    def setUp(self):
        flags = (f"--memory-limit={LIMIT}", f"--drain-timeout={2 * TIMEOUT_SECONDS}s")
        self.broker = self.enterContext(Server(*flags, admin=LOGIN))
        self.app, self.queues = self.connect(), [f"shop-{number}" for number in range(20)]
        for queue in self.queues:
            self.app.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
            self.app.queue_bind(queue, "amq.fanout")

    def connect(self):
        url = f"amqp://{':'.join(LOGIN)}@{self.broker.addresses['amqp']}/?heartbeat=0"
        return pika.BlockingConnection(pika.URLParameters(url)).channel()

    def counts(self):
        return [self.app.queue_declare(it, passive=True).method.message_count for it in self.queues]

    def restart(self):
        self.broker.restart()
        self.app = self.connect()

    def test_an_unconfirmed_fanout_reaches_all_its_queues(self):
        self.connect().basic_publish("amq.fanout", "", bytes(LARGEST))
        eventually("the fanout has begun", lambda: any(self.counts()))
        self.restart()
        self.assertEqual(self.counts(), [1] * len(self.queues))

    def test_later_fanouts_are_whole_too_and_the_stop_is_no_failed_attempt(self):
        def publish(channel):
            with suppress(AMQPError):
                channel.confirm_delivery()
                while True:
                    channel.basic_publish("amq.fanout", "", bytes(MIB))

        with ThreadPoolExecutor() as threads:
            publishers = [threads.submit(publish, self.connect()) for _ in range(3)]
            next(self.connect().consume(self.queues[0], inactivity_timeout=TIMEOUT_SECONDS))
            self.restart()
            self.assertEqual([it.result() for it in publishers], [None] * 3)
        self.assertEqual(len(set(self.counts())), 1)
        method, properties, _ = self.app.basic_get(self.queues[0])
        self.assertTrue(method.redelivered)
        self.assertFalse((properties.headers or {}).get("x-delivery-count"))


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

    def test_a_restarted_follower_catches_up(self):
        self.fanout()
        follower = self.brokers[2]
        follower.stop()
        for _ in range(3):
            self.app.basic_publish("amq.fanout", "", bytes(2 * MIB))
        follower.restart()
        admin = Http(f"http://{follower.addresses['admin']}", login=None)
        eventually("it has caught up", lambda: admin.get("/readyz/copies").status == 200)
        self.check_peak([follower.pid])
