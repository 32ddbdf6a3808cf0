"""With `mqtt-sparkplug`, devices and AMQP applications keep RabbitMQ's topics and keys."""

import json
import socket
import unittest
from contextlib import closing

import pika
from harness import eventually
from mqtt_client import MqttClient
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from server import Server

LOGIN = ("admin", "crocus-bulb")


class Sparkplug(unittest.TestCase):
    def setUp(self):
        self.server = self.enterContext(Server("--mqtt-sparkplug", listeners=["mqtt"], admin=LOGIN))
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

    def test_a_broker_without_the_setting_refuses_such_a_session(self):
        self.server = self.enterContext(Server(listeners=["mqtt"], admin=LOGIN))
        with self.assertRaisesRegex(AssertionError, "start every broker with mqtt-sparkplug"):
            self.import_bindings({"mqtt-subscription-hostqos1": "spBv1___0.#"})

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
