"""What fleets of MQTT devices meet: bound queues, long topics, bridges and abandoned sessions."""

import json
import socket
from urllib.parse import urlsplit

import pika
from harness import TIMEOUT_SECONDS, ClusterTest, eventually
from harness.mqtt_client import MqttClient
from harness.stomp_client import StompClient

PUBLISH, PUBACK, PUBREC, SUBSCRIBE, SUBACK = 0x30, 0x40, 0x50, 0x82, 0x90
UNSUBSCRIBE, UNSUBACK, PINGREQ, PINGRESP, DISCONNECT = 0xA2, 0xB0, 0xC0, 0xD0, 0xE0
RETAIN = 1
BRIDGE_LEVEL = 0x84
PASSWORD = "a long password"


def text(value):
    return len(value).to_bytes(2) + value.encode()


def packet(first, body=b""):
    """Only for bodies below 128 bytes."""
    return bytes([first, len(body)]) + body


def publish(topic, body, qos=0, number=1):
    return packet(PUBLISH | qos << 1, text(topic) + (number.to_bytes(2) if qos else b"") + body)


def subscribe(topic_filter, number=1):
    return packet(SUBSCRIBE, number.to_bytes(2) + text(topic_filter) + b"\0")


def suback(number=1):
    return packet(SUBACK, number.to_bytes(2) + b"\0")


class Mqtt3:
    """Sends and receives small MQTT 3.1.1 packets."""

    def __init__(self, url, client_id, level):
        address = urlsplit(url)
        self.socket = socket.create_connection((address.hostname, address.port), TIMEOUT_SECONDS)
        self.input = self.socket.makefile("rb")
        head = text("MQTT") + bytes([level, 0xC2, 0, 0])
        self.send(packet(0x10, head + text(client_id) + 2 * text("guest")))

    def send(self, *packets):
        self.socket.sendall(b"".join(packets))

    def receive(self):
        head = self.input.read(2)
        return head + self.input.read(head[1])

    def close(self):
        self.input.close()
        self.socket.close()


class Fleet(ClusterTest):
    brokers = 3

    def setUp(self):
        connection = pika.BlockingConnection(pika.URLParameters(self.cluster.broker(1).amqp_url))
        self.addCleanup(connection.close)
        self.channel = connection.channel()
        self.channel.confirm_delivery()

    def client(self, client_id="", broker=1, **options):
        client = MqttClient(self.cluster.broker(broker).mqtt_url, client_id, **options)
        self.addCleanup(client.close)
        return client

    def subscriber(self, topic_filter):
        client = self.client(broker=2)
        client.subscribe(topic_filter)
        return client

    def old_client(self, client_id="", level=4):
        client = Mqtt3(self.cluster.broker(1).mqtt_url, client_id, level)
        self.addCleanup(client.close)
        self.assertEqual(client.receive(), packet(0x20, b"\0\0"))
        return client

    def bind(self, queue, key, arguments=None):
        self.channel.queue_declare(queue, durable=True, arguments=arguments)
        self.channel.queue_bind(queue, "amq.topic", key)

    def get(self, queue):
        def attempt():
            got = self.channel.basic_get(queue, auto_ack=True)
            return got[0] and got

        return eventually(f"a message in {queue}", attempt)

    def bodies(self, queue, count):
        return [self.get(queue)[2] for _ in range(count)]

    def sessions(self, part):
        page = self.expect(200, self.http.get(f"/api/bellwether/sessions/%2F?filter={part}"))
        return {row["client_id"]: row["broker"] for row in page["items"]}

    def test_a_queue_gets_a_will_before_the_next_message_of_its_client(self):
        self.bind("presence", "presence")
        for broker in (1, 2, 3):
            self.assertTrue(self.client("gone", broker, will="presence").publish("presence", "up"))
        # This client has left again before the will is forwarded.
        self.old_client("gone").send(publish("presence", b"up"), packet(DISCONNECT))
        self.assertEqual(self.bodies("presence", 7), [b"up", b"gone"] * 3 + [b"up"])

    def test_a_full_queue_delays_only_the_acknowledgements_of_mqtt_3(self):
        self.bind("audit", "door", {"x-max-length": 1, "x-overflow": "reject-publish"})
        self.channel.basic_publish("", "audit", b"0")
        door, panel = self.subscriber("door"), self.old_client()
        panel.send(publish("door", b"1", 1, 1), publish("door", b"2", 2, 2))
        panel.send(publish("door", b"dropped"), publish("elsewhere", b"", 1, 3))
        self.assertEqual([door.receive().payload for _ in range(3)], [b"1", b"2", b"dropped"])
        self.assertFalse(self.client().publish("door", "refused"))
        panel.send(packet(PINGREQ))
        self.assertEqual(panel.receive(), packet(PINGRESP))
        self.assertEqual(self.bodies("audit", 3), [b"0", b"1", b"2"])
        for number, kind in enumerate((PUBACK, PUBREC, PUBACK), 1):
            self.assertEqual(panel.receive(), packet(kind, number.to_bytes(2)))
        panel.send(publish("door", b"end"))
        self.assertEqual([door.receive().payload for _ in range(2)], [b"refused", b"end"])
        self.assertEqual(self.bodies("audit", 1), [b"end"])

    def test_a_dotted_filter_matches_a_routing_key_but_no_other_topic(self):
        node = self.subscriber("spBv1.0/#")
        writer = self.old_client()
        writer.send(publish("spBv1/0/other", b"", 1))
        writer.receive()
        self.channel.basic_publish("amq.topic", "spBv1.0.plant.NCMD", b"", mandatory=True)
        self.assertEqual(node.receive().topic, "spBv1.0/plant/NCMD")

    def test_cc_and_bcc_reach_each_subscriber_once_and_bcc_stays_hidden(self):
        phone, browser = self.subscriber("to/+"), StompClient(self.cluster.broker(3).stomp_url)
        self.addCleanup(browser.close)
        browser.subscribe("/topic/to.eve")
        copied = pika.BasicProperties(headers={"CC": ["to.bob"], "BCC": ["to.eve"]})
        self.channel.basic_publish("amq.topic", "nobody", b"1", copied, mandatory=True)
        self.bind("bob", "to.bob")
        self.channel.basic_publish("amq.topic", "nobody", b"2", copied)
        self.assertEqual([phone.receive().payload for _ in range(2)], [b"1", b"2"])
        frame = browser.receive()
        self.assertEqual((frame.body, frame.headers["destination"]), (b"1", "/topic/nobody"))
        self.assertNotIn("BCC", frame.headers)
        _, properties, body = self.get("bob")
        self.assertEqual((properties.headers, body), ({"CC": ["to.bob"]}, b"2"))

    def test_no_client_can_declare_the_exchange_of_wrapped_messages(self):
        with self.assertRaisesRegex(AssertionError, "reserved"):
            self.cluster.cli("exchange", "declare", "amq.bellwether.topics", "--kind", "topic")

    def test_long_topics_are_routed_retained_and_kept_whole(self):
        self.bind("long", "long.#.end")
        writer = self.client("long-writer", persistent=True)
        for middle, qos in (("é" * 200, 2), ("x" * 60_000, 1), ("/" * 65_526, 1)):
            topic = f"long/{middle}/end"
            away = self.client("long-reader", 2, persistent=True)
            away.subscribe(topic)
            away.close()
            self.assertTrue(writer.publish(topic, "body", qos, retain=True))
            for reader in (self.client("long-reader", 3, persistent=True), self.subscriber(topic)):
                message = reader.receive()
                self.assertEqual((message.topic, message.payload), (topic, b"body"))
                reader.close()
            self.cluster.cli("session", "delete", "long-reader")
            method, properties, _ = self.get("long")
            self.assertEqual(method.routing_key.encode(), topic.replace("/", ".").encode()[:255])
            fits = len(topic) < 65_000
            self.assertEqual(properties.headers.get("x-mqtt-topic"), topic if fits else None)

    def test_permissions_and_wills_use_the_end_of_a_long_topic(self):
        self.cluster.add_user("ann", PASSWORD)
        body = {"exchange": "amq.topic", "write": r"\.public$", "read": r"\.public$"}
        self.assertLess(self.http.put("/api/topic-permissions/%2F/ann", body).status, 300)
        self.bind("public", "*.public")
        start = "x" * 300
        ann = self.client("ann", login=("ann", PASSWORD), will=f"{start}/public")
        eventually("the permission applies", lambda: not ann.publish(f"{start}/secret", ""))
        self.assertFalse(ann.publish("x" * 248 + "/public/secret", ""))
        ann.subscribe(f"{start}/public")
        self.assertTrue(ann.publish(f"{start}/public", "own"))
        self.assertEqual(ann.receive().payload, b"own")
        watcher = self.subscriber("+/public")
        self.client("ann")
        self.assertEqual(watcher.receive().topic, f"{start}/public")
        self.assertEqual(self.bodies("public", 2), [b"own", b"ann"])

    def test_pipelined_changes_keep_their_order_with_the_publishes_that_they_match(self):
        server, numbers = self.old_client(), range(1, 301)
        packets = []
        for number in numbers:
            packets += [subscribe(f"home/{number}", number), publish(f"home/{number}", b"")]
        packets += [publish("late", b"early"), subscribe("late", 301)]
        packets += [packet(UNSUBSCRIBE, b"\2\0" + text("home/1")), publish("home/1", b"gone")]
        server.send(*packets, publish("late", b"end"))
        got = list(iter(server.receive, publish("late", b"end")))
        messages = [publish(f"home/{number}", b"") for number in numbers]
        answers = [*map(suback, numbers), suback(301), packet(UNSUBACK, b"\2\0")]
        self.assertEqual([one for one in got if one[0] == PUBLISH], messages)
        self.assertEqual([one for one in got if one[0] != PUBLISH], answers)

    def test_a_bridge_gets_retain_flags_and_none_of_its_own_messages(self):
        bridge = self.old_client("site", BRIDGE_LEVEL)
        bridge.send(subscribe("site/#"), publish("site/own", b"", 1))
        self.assertEqual([bridge.receive(), bridge.receive()], [suback(), packet(PUBACK, b"\0\1")])
        self.assertTrue(self.client().publish("site/a", "on", retain=True))
        self.assertEqual(bridge.receive(), packet(PUBLISH | RETAIN, text("site/a") + b"on"))

    def test_a_health_check_at_the_default_websocket_path_gets_the_uptime(self):
        check = MqttClient(self.cluster.broker(1).websocket_url.replace("/ws", "/mqtt"), "")
        self.addCleanup(check.close)
        check.subscribe("$SYS/+/uptime")
        message = check.receive()
        self.assertEqual((message.topic, message.retain), ("$SYS/broker/uptime", True))
        self.assertRegex(message.payload, rb"^\d+ seconds$")

    def test_offline_sessions_are_deleted_by_filter_by_age_and_by_the_setting(self):
        for name in ("old-pump", "old-valve", "old-fan"):
            self.client(name, persistent=True).close()
        self.client("old-pump-in-use", persistent=True)
        eventually("three are offline", lambda: [*self.sessions("old-").values()].count(None) == 3)

        def prune(*flags):
            return json.loads(self.cluster.cli("session", "prune", "--json", *flags))["deleted"]

        self.assertEqual(prune("--offline-for=1h"), 0)
        self.assertEqual(prune("--offline-for=0s", "--filter=old-", "--dry-run"), 3)
        self.assertEqual(prune("--offline-for=0s", "--filter=pump"), 1)
        path = "/api/bellwether/sessions/%2F?filter=valve"
        self.expect(400, self.http.delete(path))
        self.assertEqual(self.expect(200, self.http.delete(f"{path}&offline_ms=0"))["deleted"], 1)
        self.assertEqual(self.sessions("old-"), {"old-fan": None, "old-pump-in-use": 1})
        self.cluster.cli("cluster", "config", "set", "mqtt-session-expiry-max", "1s")
        self.addCleanup(self.cluster.cli, "cluster", "config", "unset", "mqtt-session-expiry-max")
        eventually("it has expired", lambda: self.sessions("old-") == {"old-pump-in-use": 1})
