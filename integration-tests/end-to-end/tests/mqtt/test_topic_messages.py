"""Messages keep their meaning on the way to topic subscribers: delays, TTLs and hidden headers."""

import time

import proton
from harness.amqp10_client import Amqp10Client
from harness.backup_setup import BackupTest
from harness.mqtt_client import MqttClient
from harness.stomp_client import StompClient
from paho.mqtt.subscribeoptions import SubscribeOptions

DELAY_QUEUE = "amq.bellwether.delayed.amq.topic"


class TopicMessages(BackupTest):
    brokers = 3

    def mqtt(self, client_id, topic_filter=None, broker=2, **options):
        login = (f"{self.vhost}:guest", "guest")
        client = MqttClient(self.cluster.broker(broker).mqtt_url, client_id, login=login, **options)
        self.addCleanup(client.close)
        if topic_filter:
            client.subscribe(topic_filter)
        return client

    def stomp(self):
        client = StompClient(self.cluster.broker(3).stomp_url, vhost=self.vhost)
        self.addCleanup(client.close)
        return client

    def retained(self, topic):
        return self.mqtt("", topic).receive().payload

    def test_a_scheduled_message_reaches_subscribers_and_queues_once_and_not_early(self):
        self.declare("archive", "amq.topic", "valve")
        mqtt, stomp = self.mqtt("valve", "valve"), self.stomp()
        stomp.subscribe("/topic/valve")
        self.cli("publish --exchange amq.topic --key valve --delay 1h later")
        started = time.monotonic()
        self.cli("publish --exchange amq.topic --key valve --delay 500ms soon")
        self.assertEqual((mqtt.receive().payload, stomp.receive().body), (b"soon", b"soon"))
        self.assertGreaterEqual(time.monotonic() - started, 0.5)
        self.assertEqual(self.bodies("archive", 1), ["soon"])

        self.assertEqual(self.cli("exchange release amq.topic --all")["released"], 1)
        self.assertEqual((mqtt.receive().payload, stomp.receive().body), (b"later", b"later"))
        self.publish("amq.topic", "valve", "last")
        self.assertEqual((mqtt.receive().payload, self.bodies("archive", 1)), (b"last", ["last"]))

    def test_a_scheduled_message_survives_a_restore_and_a_failover(self):
        self.mqtt("valve", "valve", persistent=True).close()
        self.cli("publish --exchange amq.topic --key valve --delay 1h open")
        self.cli("backup --sessions FILE.sessions")
        self.round_trip()
        self.cli("restore --sessions FILE.sessions")
        self.disconnect()
        killed = self.cluster.kill(self.cli(f"queue describe {DELAY_QUEUE}")["leader"])
        self.cluster.wait_for_restart(killed)
        self.assertEqual(self.cli("exchange release amq.topic --all")["released"], 1)
        message = self.mqtt("valve", broker=killed.id % 3 + 1, persistent=True).receive()
        self.assertEqual((message.topic, message.payload), ("valve", b"open"))

    def test_a_message_expires_behind_the_prefetch_of_a_stomp_subscriber(self):
        stomp = self.stomp()
        options = {"id": "1", "ack": "client-individual", "prefetch-count": "1"}
        stomp.call("SUBSCRIBE", {"destination": "/topic/quotes", **options})
        stomp.subscribe("/topic/timer")
        self.publish("amq.topic", "quotes", "first")
        self.publish("amq.topic", "quotes", "stale", expiration="300")
        self.publish("amq.topic", "quotes", "last", expiration="3600000")
        first = stomp.receive()
        # This message shows that the TTL has passed on the log's clock.
        self.cli("publish --exchange amq.topic --key timer --delay 400ms due")
        self.assertEqual(stomp.receive().body, b"due")
        stomp.send("ACK", {"id": first.headers["ack"]})
        self.assertEqual(stomp.receive().body, b"last")

    def test_copies_neither_retain_nor_count_as_the_publishers_own(self):
        self.declare("work", "amq.topic", "target", dead_letter_exchange="amq.topic")
        device = self.mqtt("thermostat")
        device.paho.subscribe("target", options=SubscribeOptions(1, noLocal=True))
        # Subscriptions take effect in order, and this call waits.
        device.subscribe("other")
        for value in ["18", "21"]:
            self.assertTrue(device.publish("target", value, retain=True))
        method, properties, _ = self.channel.basic_get("work")

        self.channel.basic_publish("amq.topic", "target", "republished", properties)
        self.assertEqual(device.receive().payload, b"republished")
        self.assertEqual(self.retained("target"), b"21")

        self.channel.basic_reject(method.delivery_tag, requeue=False)
        self.assertEqual(device.receive().payload, b"18")
        self.assertEqual(self.retained("target"), b"21")

        self.publish("amq.topic", "target", "on purpose", headers={"x-mqtt-retain": True})
        self.assertEqual(self.retained("target"), b"on purpose")

    def test_amqp_retains_before_the_first_subscription(self):
        self.publish("amq.topic", "target", "21", headers={"x-mqtt-retain": True})
        self.assertEqual(self.retained("target"), b"21")

    def test_amqp10_retains_before_the_first_subscription(self):
        client = Amqp10Client(self.cluster.broker(1).amqp_url, self.vhost)
        self.addCleanup(client.close)
        message = proton.Message(b"21", properties={"x-mqtt-retain": True}, inferred=True)
        delivery = client.sender("/exchanges/amq.topic/target").send(message)
        client._wait(lambda: delivery.settled)
        self.assertEqual(self.retained("target"), b"21")

    def test_a_message_is_retained_through_other_exchanges_before_the_first_subscription(self):
        self.channel.exchange_declare("plant", arguments={"alternate-exchange": "amq.fanout"})
        self.channel.exchange_bind("amq.topic", "amq.fanout")
        self.channel.exchange_bind("plant", "amq.fanout")
        self.publish("plant", "target", "21", headers={"x-mqtt-retain": True})
        self.assertEqual(self.retained("target"), b"21")

    def test_a_dead_letter_follows_its_bcc_keys_and_does_not_show_them(self):
        self.declare("work", message_ttl=1, dead_letter_exchange="amq.topic")
        self.declare("audit", "amq.topic", "secret")
        device = self.mqtt("device", "secret")
        self.publish("", "work", "forged", headers={"x-amqp-sections-bcc": ["secret"]})
        self.publish("", "work", "copied", headers={"BCC": ["secret"]})
        self.assertEqual(device.receive().payload, b"copied")
        _, properties, body = next(self.channel.consume("audit", inactivity_timeout=60))
        self.assertEqual(body, b"copied")
        self.assertNotIn("secret", repr(properties.headers))
        self.disconnect()
        self.assertNotIn("secret", repr(self.cli("get audit --wait 60s")))

    def test_a_dead_letter_reaches_the_subscribers_of_its_cc_keys(self):
        self.declare("work", message_ttl=1, dead_letter_exchange="amq.topic")
        device = self.mqtt("device", "copy")
        self.publish("", "work", "plain")
        self.publish("", "work", "copied", headers={"CC": ["copy"]})
        self.assertEqual(device.receive().payload, b"copied")

    def test_a_link_retains_at_its_target(self):
        self.declare("outbound", "amq.topic", "here")
        device = self.mqtt("device", "there")
        self.assertTrue(device.publish("here", "21", retain=True))
        uri = f"amqp:///{self.vhost}"
        shovel = {"src-uri": uri, "src-queue": "outbound", "dest-uri": uri}
        shovel |= {"dest-exchange": "amq.topic", "dest-exchange-key": "there"}
        path = f"/api/parameters/shovel/{self.vhost}/bridge"
        self.expect(201, self.http.put(path, {"value": shovel}))
        self.assertEqual(device.receive().payload, b"21")
        self.assertEqual(self.retained("there"), b"21")
