"""With `mqtt-sparkplug`, devices and AMQP applications keep RabbitMQ's topics and keys."""

import json
import socket
import unittest
from contextlib import closing

import pika
from harness import Cluster, Http, eventually
from harness.mqtt_client import MqttClient
from harness.server import Server, coordinator_flag
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

LOGIN = ("admin", "crocus-bulb")


class Sparkplug(unittest.TestCase):
    def setUp(self):
        self.start("--mqtt-sparkplug")

    def start(self, *flags):
        self.server = self.enterContext(Server(*flags, listeners=["mqtt"], admin=LOGIN))
        address = pika.URLParameters(f"amqp://{':'.join(LOGIN)}@{self.server.addresses['amqp']}")
        self.channel = self.enterContext(pika.BlockingConnection(address)).channel()
        self.channel.confirm_delivery()

    def device(self, client_id, **options):
        url = f"mqtt://{self.server.addresses['mqtt']}"
        return self.enterContext(closing(MqttClient(url, client_id, True, LOGIN, **options)))

    def get(self, queue):
        def attempt():
            got = self.channel.basic_get(queue, auto_ack=True)
            return got if got[0] else None

        return eventually("a message arrives", attempt)

    def import_bindings(self, keys):
        bound = {"vhost": "/", "source": "amq.topic", "destination_type": "queue"}
        definitions = {
            "queues": [{"vhost": "/", "name": queue, "durable": True} for queue in keys],
            "bindings": [bound | {"destination": it, "routing_key": keys[it]} for it in keys],
        }
        path = self.server.path / "definitions.json"
        path.write_text(json.dumps(definitions))
        return self.server.cli("restore", str(path))

    def test_imported_bindings_and_sessions_get_the_messages_of_both_sides(self):
        keys = {"mqtt-subscription-anyqos1": "*.plant.#", "history": "spBv1___0.#"}
        report = self.import_bindings(keys | {"mqtt-subscription-hostqos1": "spBv1___0.#"})
        self.assertIn("mqtt-sparkplug", report)
        self.assertTrue(self.device("node").publish("spBv1.0/plant/NDATA", "reading"))
        self.channel.basic_publish("amq.topic", "spBv1___0.plant.NCMD", "command")
        for device in (self.device("any"), self.device("host")):
            topics = [device.receive().topic for _ in range(2)]
            self.assertEqual(topics, ["spBv1.0/plant/NDATA", "spBv1.0/plant/NCMD"])
        self.assertEqual(self.get("history")[0].routing_key, "spBv1___0.plant.NDATA")

    def test_imported_bindings_and_sessions_hear_devices_without_the_setting(self):
        self.start()
        self.import_bindings(dict.fromkeys(["mqtt-subscription-hostqos1", "history"], "spBv1___0.#"))
        self.assertTrue(self.device("node").publish("spBv1.0/plant/NDATA", "reading"))
        self.assertEqual(self.device("host").receive().topic, "spBv1.0/plant/NDATA")
        self.assertEqual(self.get("history")[0].routing_key, "spBv1.0.plant.NDATA")

    def test_a_command_reaches_its_device_by_every_route(self):
        node = self.device("node")
        properties = Properties(PacketTypes.SUBSCRIBE)
        properties.SubscriptionIdentifier = 7
        node.paho.subscribe("spBv1.0/plant/#", 1, properties=properties)
        node.subscribe("spBv1.0/hall.1/#")
        key = "spBv1___0.plant.NCMD"
        expires = {"x-message-ttl": 1, "x-dead-letter-exchange": "amq.topic"}
        self.channel.queue_declare(key, durable=True, arguments=expires)
        self.channel.basic_publish("amq.topic", key, "mandatory", mandatory=True)
        self.server.cli("publish", "--exchange=amq.topic", f"--key={key}", "native")
        self.channel.basic_publish("", key, "dead letter")
        for body in (b"mandatory", b"native", b"dead letter"):
            got = node.receive()
            self.assertEqual((got.topic, got.payload), ("spBv1.0/plant/NCMD", body))
            self.assertEqual(got.properties.SubscriptionIdentifier, [7])
        self.channel.basic_publish("amq.topic", "a", "", pika.BasicProperties(headers={"CC": [key]}))
        self.assertEqual(node.receive().topic, "a")
        self.channel.basic_publish("amq.topic", "spBv1___0.hall.1.NCMD", "")
        self.assertEqual(node.receive().topic, "spBv1.0/hall.1/NCMD")

    def test_a_topic_permission_covers_both_spellings(self):
        http = Http(f"http://{self.server.addresses['http']}").as_user(*LOGIN)
        for namespace in ("spBv1___0", r"spBv1\.0", r"sp[AB]v\d*\.(?:0|1)", "[^.]+"):
            pattern = rf"^(?!{namespace}\.NCMD){namespace}\..*"
            body = {"exchange": "amq.topic", "write": pattern, "read": pattern}
            self.assertLess(http.put("/api/topic-permissions/%2F/admin", body).status, 300)
            for key in ("spBv1___0", "spBv1.0"):
                channel = self.channel.connection.channel()
                channel.confirm_delivery()
                channel.basic_publish("amq.topic", f"{key}.NDATA", "")
                with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "403"):
                    channel.basic_publish("amq.topic", f"{key}.NCMD", "")

    def test_a_permission_that_depends_on_the_spelling_stops_a_change(self):
        http = Http(f"http://{self.server.addresses['http']}").as_user(*LOGIN)
        body = {"exchange": "amq.topic", "write": ".*", "read": r"^[^.]+\.plant\."}
        self.assertLess(http.put("/api/topic-permissions/%2F/admin", body).status, 300)
        host = self.device("host")
        host.subscribe("spBv1.0/plant/#")
        change = ("cluster", "config", "set", "mqtt-sparkplug")
        self.server.cli(*change, "true", "--force")
        self.server.cli(*change, "true")
        with self.assertRaisesRegex(AssertionError, "mqtt-sparkplug = yes: allowed"):
            self.server.cli(*change, "yes")
        with self.assertRaisesRegex(AssertionError, "admin for amq.topic in /"):
            self.server.cli(*change, "false")
        self.assertTrue(self.device("node").publish("spBv1.0/plant/NDATA", "reading"))
        self.assertEqual(host.receive().payload, b"reading")
        self.server.cli(*change, "false", "--force")
        with self.assertRaisesRegex(ConnectionError, "connection ended"):
            host.receive()

    def test_a_dotted_key_has_the_same_topic(self):
        node = self.device("node")
        node.subscribe("+/plant/#")
        self.channel.basic_publish("amq.topic", "spBv1.0.plant.NCMD", "", mandatory=True)
        self.assertEqual(node.receive().topic, "spBv1.0/plant/NCMD")

    def test_a_message_from_before_the_setting_reaches_an_imported_filter(self):
        self.import_bindings({"mqtt-subscription-anyqos1": "*.plant.#"})
        exact = pika.BasicProperties(headers={"x-mqtt-topic": "spBv1.0/plant/a.b"})
        self.channel.basic_publish("amq.topic", "spBv1.0.plant.a.b", "", exact, mandatory=True)
        self.assertEqual(self.device("any").receive().topic, "spBv1.0/plant/a.b")

    def test_a_similar_topic_stays_as_it_is(self):
        node = self.device("node")
        self.assertTrue(node.publish("spBv1___0/a", "state", retain=True))
        node.subscribe("#")
        self.assertEqual(node.receive().topic, "spBv1___0/a")
        self.import_bindings({"wills": "*.*.a"})
        self.device("dying", will="spBv1/0/a").paho.socket().shutdown(socket.SHUT_WR)
        self.assertEqual(self.get("wills")[0].routing_key, "spBv1.0.a")

    def test_a_burst_with_mixed_keys_keeps_its_order(self):
        node = self.device("node")
        node.subscribe("#")
        topics = [f"{first}/{n}" for n in range(100) for first in ("other", "spBv1.0")]
        channel = self.channel.connection.channel()
        for topic in topics:
            channel.basic_publish("amq.topic", topic.replace(".", "___").replace("/", "."), topic)
        for topic in topics:
            got = node.receive()
            self.assertEqual((got.topic, got.payload.decode()), (topic, topic))

    def test_a_will_and_a_response_topic_are_translated(self):
        self.channel.queue_declare("history", durable=True)
        self.channel.queue_bind("history", "amq.topic", "spBv1___0.#")
        host = self.device("host")
        host.subscribe("$share/hosts/spBv1.0/#")
        node = self.device("node", will="spBv1.0/plant/NDEATH")
        properties = Properties(PacketTypes.PUBLISH)
        properties.ResponseTopic = "spBv1.0/reply"
        node.paho.publish("spBv1.0/ask", "", 1, properties=properties)
        self.assertEqual(host.receive().properties.ResponseTopic, "spBv1.0/reply")
        self.assertEqual(self.get("history")[1].headers["x-reply-to-topic"], "spBv1___0.reply")
        node.paho.socket().shutdown(socket.SHUT_WR)
        self.assertEqual(host.receive().topic, "spBv1.0/plant/NDEATH")
        host.unsubscribe("$share/hosts/spBv1.0/#")


class ChangedSetting(unittest.TestCase):
    def test_sessions_retained_messages_and_bindings_outlast_the_setting(self):
        cluster = self.enterContext(closing(Cluster()))
        broker = cluster.broker(1)

        def device(client_id):
            return self.enterContext(closing(MqttClient(broker.mqtt_url, client_id, True)))

        address = pika.URLParameters(broker.amqp_url)
        channel = self.enterContext(pika.BlockingConnection(address)).channel()
        channel.confirm_delivery()
        for key in ("spBv1.0.#", "spBv1___0.#"):
            channel.queue_declare(key, durable=True)
            channel.queue_bind(key, "amq.topic", key)
        host, node = device("host"), device("node")
        host.subscribe("spBv1.0/#")

        def has_namespace(namespace):
            self.assertTrue(node.publish("spBv1.0/STATE", namespace, qos=2, retain=True))
            self.assertEqual(host.receive().topic, "spBv1.0/STATE")
            got = [channel.basic_get(it, auto_ack=True)[0] for it in ("spBv1.0.#", "spBv1___0.#")]
            return [it.routing_key for it in got] == [f"{namespace}.STATE"] * 2

        self.assertTrue(has_namespace("spBv1.0"))
        dying = self.enterContext(closing(MqttClient(broker.mqtt_url, "dying", will="spBv1.0/NDEATH")))
        with Server(coordinator_flag(cluster), "--mqtt-sparkplug", broker_id=4):
            eventually("the other broker follows", lambda: has_namespace("spBv1___0"))
        late = device("late")
        late.subscribe("spBv1.0/#")
        channel.basic_publish("amq.topic", "spBv1___0.NCMD", "command")
        self.assertEqual([late.receive().payload for _ in range(2)], [b"spBv1___0", b"command"])
        self.assertEqual(host.receive().topic, "spBv1.0/NCMD")

        channel.queue_declare("deaths", durable=True)
        channel.queue_bind("deaths", "amq.topic", "*.NDEATH")
        dying.paho.socket().shutdown(socket.SHUT_WR)
        will = eventually("the earlier will arrives", lambda: channel.basic_get("deaths")[0])
        self.assertEqual(will.routing_key, "spBv1___0.NDEATH")

        with self.assertRaisesRegex(AssertionError, "set it to false"):
            cluster.cli("cluster", "config", "unset", "mqtt-sparkplug")
        cluster.cli("cluster", "config", "set", "mqtt-sparkplug", "false")
        channel.queue_delete("spBv1___0.#")
        with self.assertRaises(pika.exceptions.UnroutableError):
            channel.basic_publish("amq.topic", "spBv1___0.NCMD", "", mandatory=True)
