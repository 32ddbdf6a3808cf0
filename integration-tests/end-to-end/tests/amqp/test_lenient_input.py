"""Input that RabbitMQ accepts: keys with control characters, headers as bytes, stray spaces."""

import subprocess
import unittest

import pika
from harness import TIMEOUT_SECONDS, Http, binary, eventually
from harness.mqtt_client import MqttClient
from harness.server import Server
from harness.stomp_client import StompClient

from tests.amqp.test_amqp10 import connected

LOGIN = ("admin", "password")
SENT = "logs.billing\r\n"
SHOWN = "logs.billing??"


class ControlCharacters(unittest.TestCase):
    def setUp(self):
        self.server = self.enterContext(Server(listeners=("mqtt", "stomp"), admin=LOGIN))
        self.ports = self.server.addresses
        self.http = Http(f"http://{self.ports['http']}", LOGIN)
        self.channel = self.connect(LOGIN)
        self.bind("all", "amq.topic", "#")

    def connect(self, login):
        url = f"amqp://{':'.join(login)}@{self.ports['amqp']}/%2F?heartbeat=0"
        channel = pika.BlockingConnection(pika.URLParameters(url)).channel()
        channel.confirm_delivery()
        return channel

    def bind(self, queue, exchange, key, arguments=None):
        self.channel.queue_declare(queue, durable=True, arguments=arguments)
        self.channel.queue_bind(queue, exchange, key)

    def take(self, queue):
        def get():
            return (got := self.channel.basic_get(queue))[0] and got

        return eventually(f"a message in {queue}", get)

    def depth(self, queue):
        return self.channel.queue_declare(queue, passive=True).method.message_count

    def test_the_key_routes_as_sent_and_only_amqp_consumers_get_it_back(self):
        self.bind("lookalike", "amq.topic", SHOWN)
        device = MqttClient(f"mqtt://{self.ports['mqtt']}", "device", login=LOGIN)
        self.addCleanup(device.close)
        device.subscribe("logs/#")
        properties = pika.BasicProperties(headers={"host": "a"})
        for key in (SENT, SHOWN, SENT):
            self.channel.basic_publish("amq.topic", key, b"event", properties)
        self.assertEqual(device.receive().topic, SHOWN.replace(".", "/"))
        self.assertEqual(self.depth("lookalike"), 1)
        peek = {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"}
        [shown] = self.http.post("/api/queues/%2F/all/get", peek).json
        self.assertEqual(shown["routing_key"], SHOWN)
        self.assertEqual(shown["properties"]["headers"], {"host": "a"})
        self.assertEqual(self.take("all")[0].routing_key, SENT)
        deliveries = self.channel.consume("all", inactivity_timeout=TIMEOUT_SECONDS)
        for key in (SHOWN, SENT):
            method, received, _ = next(deliveries)
            self.assertEqual((method.routing_key, received.headers), (key, {"host": "a"}))

    def test_a_return_a_copy_and_a_dead_letter_go_by_the_key_as_sent(self):
        self.bind("lookalike", "amq.direct", SHOWN)
        with self.assertRaises(pika.exceptions.UnroutableError) as raised:
            self.channel.basic_publish("amq.direct", SENT, b"", mandatory=True)
        self.assertEqual(raised.exception.messages[0].method.routing_key, SENT)

        self.bind("copies", "amq.topic", "copy.*")
        self.bind("lookalike", "amq.topic", SHOWN)
        expiring = {"x-message-ttl": 1, "x-dead-letter-exchange": "amq.topic"}
        self.bind("expiring", "amq.fanout", "", expiring)
        copied = pika.BasicProperties(headers={"CC": ["copy.\t"]})
        for exchange in ("amq.topic", "amq.fanout"):
            self.channel.basic_publish(exchange, SENT, b"", copied)
            for queue in ("all", "copies"):
                self.assertEqual(self.take(queue)[0].routing_key, SENT)
        self.assertEqual(self.depth("lookalike"), 0)

    def test_a_topic_permission_judges_the_printable_form(self):
        self.http.put("/api/users/shipper", {"password": "password", "tags": ""})
        self.http.put("/api/permissions/%2F/shipper", {"configure": "", "write": ".*", "read": ""})
        keys = {"exchange": "amq.topic", "write": r"^logs\..*", "read": ""}
        self.http.put("/api/topic-permissions/%2F/shipper", keys)
        shipper = self.connect(("shipper", "password"))
        shipper.basic_publish("amq.topic", SENT, b"")
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "403"):
            shipper.basic_publish("amq.topic", f"secrets\n{SENT}", b"")
        self.assertEqual(self.depth("all"), 1)

    def test_amqp10_and_stomp_publishers_may_send_such_a_key(self):
        script = """
            const sender = connection.open_sender("/exchanges/amq.topic/logs.billing%0D%0A");
            await next(sender, "sendable");
            sender.send({ body: "first" });
            sender.send({ body: "second" });
            const receiver = connection.open_receiver({ source: "/queues/all", credit_window: 0 });
            receiver.add_credit(1);
            const { message } = await next(receiver, "message");
            return message.message_annotations["x-routing-key"];"""
        port = int(self.ports["amqp"].split(":")[1])
        self.assertEqual(connected(script, port, username=LOGIN[0], password=LOGIN[1]), SENT)
        self.assertEqual(self.take("all")[0].routing_key, SENT)
        self.bind("stomp", "amq.topic", "logs.*")
        page = StompClient(f"stomp://{self.ports['stomp']}", LOGIN)
        self.addCleanup(page.close)
        page.publish(r"/topic/logs.billing\r\n", b"event")
        self.assertEqual(self.take("stomp")[0].routing_key, SENT)


class PasswordFiles(unittest.TestCase):
    HINT = "ends in spaces"

    def test_trailing_spaces_are_named_where_a_password_is_set_and_where_it_fails(self):
        server = self.enterContext(Server(admin=("admin", "password ")))
        self.assertIn(self.HINT, server.log.read_text())
        spaced = server.path / "spaced"
        spaced.write_text("other \n")

        def run(*words):
            command = [binary(), *words, f"--connect={server.addresses['clients']}"]
            return subprocess.run(
                command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
            )

        self.assertNotIn(self.HINT, run("queue", "list", *server.client_flags).stderr)
        added = run("user", "add", "shop", f"--new-password-file={spaced}", *server.client_flags)
        self.assertEqual((added.returncode, added.stderr.count(self.HINT)), (0, 1))
        refused = run("queue", "list", "--user=admin", f"--password-file={spaced}")
        self.assertEqual((refused.returncode, refused.stderr.count(self.HINT)), (1, 1))
