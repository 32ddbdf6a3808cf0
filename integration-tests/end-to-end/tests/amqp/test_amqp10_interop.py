"""AMQP 1.0 with Qpid Proton and RabbitMQ's client: management, and conversion of messages."""

import json
import uuid
from contextlib import closing

import pika
import proton
import rabbitmq_amqp_python_client as official
from harness import ClusterTest, eventually
from harness.amqp10_client import Amqp10Client
from harness.mqtt_client import MqttClient
from harness.stomp_client import StompClient


class Interop(ClusterTest):
    def setUp(self):
        self.broker = self.cluster.broker(1)
        self.client = self.enterContext(closing(Amqp10Client(self.broker.amqp_url)))
        old = self.enterContext(pika.BlockingConnection(pika.URLParameters(self.broker.amqp_url)))
        self.channel = old.channel()

    def declare(self, *queues, **options):
        for queue in queues:
            self.channel.queue_declare(queue, durable=True, **options)

    def send(self, address, body=b"m", **fields):
        message = proton.Message(body, address=address, inferred=True, durable=True, **fields)
        self.assertEqual(self.client.send(message), proton.Delivery.ACCEPTED)

    def receive(self, queue):
        return self.client.receive(self.client.receiver(f"/queues/{queue}", 1))[0]

    def test_rabbitmqs_client_manages_its_topology(self):
        uri = "/".join(self.broker.amqp_url.split("/")[:3])
        connection = official.Environment(uri).connection()
        connection.dial()
        self.addCleanup(connection.close)
        manage = connection.management()
        manage.declare_exchange(official.ExchangeSpecification("é/x"))
        manage.declare_queue(official.QuorumQueueSpecification("a b+", max_len=5))
        with self.assertRaises(official.ValidationCodeException):
            manage.declare_queue(official.QuorumQueueSpecification("a b+", max_len=6))
        binding = manage.bind(official.ExchangeToQueueBindingSpecification("é/x", "a b+", "k;="))
        publisher = connection.publisher(official.AddressHelper.exchange_address("é/x", "k;="))
        publisher.publish(official.Message(body=b"m"))
        about = manage.queue_info("a b+")
        self.assertEqual((about.message_count, about.leader), (1, "bellwether@1"))
        self.assertEqual(about.arguments, {"x-queue-type": "quorum", "x-max-length": 5})
        self.assertEqual(manage.purge_queue("a b+"), 1)
        manage.unbind(binding)
        self.assertEqual(self.http.get("/api/exchanges/%2F/%C3%A9%2Fx/bindings/source").json, [])
        manage.delete_queue("a b+")
        self.expect(404, self.http.get("/api/queues/%2F/a%20b%2B"))

    def test_a_0_9_1_server_answers_a_request(self):
        self.declare("requests", "my replies")
        identity = uuid.UUID(int=7)
        reply_to = "/queues/my%20replies"
        self.send("/queues/requests", id=identity, reply_to=reply_to, properties={"n": 7})
        _, request, body = self.channel.basic_get("requests", auto_ack=True)
        self.assertEqual((body, request.headers), (b"m", {"n": 7}))
        reply = pika.BasicProperties(correlation_id=request.message_id)
        self.channel.basic_publish("", request.reply_to, b"answer", reply)
        self.assertEqual(self.receive("my%20replies").correlation_id, identity)

    def test_stomp_and_native_consumers_see_only_the_application_properties(self):
        self.declare("mixed")
        self.send("/queues/mixed", subject="s", properties={"n": 7})
        shown = json.loads(self.cluster.cli("consume", "mixed", "--count=1", "--json"))
        self.assertEqual(shown["headers"], {"n": 7})
        self.send("/queues/mixed", subject="s", properties={"n": 7})
        with closing(StompClient(self.broker.stomp_url)) as stomp:
            stomp.subscribe("/amq/queue/mixed")
            frame = stomp.receive()
        self.assertEqual((frame.body, frame.headers["n"]), (b"m", "7"))
        self.assertEqual([name for name in frame.headers if name.startswith("x-")], [])

    def test_a_message_crosses_to_and_from_mqtt(self):
        self.declare("up")
        self.channel.queue_bind("up", "amq.topic", "a.up")
        device = self.enterContext(closing(MqttClient(self.broker.mqtt_url, "device")))
        device.subscribe("a/down")
        self.send("/exchanges/amq.topic/a.down", "text", reply_to="/exchanges/amq.topic/a.up")
        (heard,) = eventually("it arrives", lambda: device.poll(0.05) or device.messages)
        self.assertEqual(heard.properties.ContentType, "message/vnd.rabbitmq.amqp")
        device.publish(heard.properties.ResponseTopic, "answer", 1, headers={"k": "v"})
        answer = self.receive("up")
        self.assertEqual((bytes(answer.body), answer.properties), (b"answer", {"k": "v"}))

    def test_a_message_survives_dead_lettering_a_backup_and_a_shovel(self):
        to_second = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "second"}
        self.declare("first", arguments=to_second)
        self.declare("second", "third")
        typed = {"z": proton.symbol("s"), "a": proton.ulong(1), "t": proton.timestamp(1500)}
        self.send("/queues/first", {"k": [1]}, subject="kept", properties=typed)
        _, delivery = self.client.receive(self.client.receiver("/queues/first", 1))
        self.client.settle(delivery, proton.Delivery.REJECTED)
        declare = self.channel.queue_declare
        eventually("it is dead", lambda: declare("second", passive=True).method.message_count)
        backup = str(self.cluster.path / "backup")
        self.cluster.cli("backup", "--data", backup, "--queue=second")
        self.channel.queue_delete("second")
        self.declare("second")
        self.cluster.cli("restore", "--data", backup)
        shovel = {"src-uri": "amqp://", "src-queue": "second", "dest-add-forward-headers": True}
        shovel |= {"dest-uri": "amqp://", "dest-queue": "third"}
        self.expect(201, self.http.put("/api/parameters/shovel/%2F/s", {"value": shovel}))
        got = self.receive("third")
        self.assertEqual((got.body, got.subject), ({"k": [1]}, "kept"))
        self.assertEqual(repr(dict(got.properties)), repr(typed))
        self.assertEqual([it["queue"] for it in got.annotations["x-opt-deaths"]], ["first"])

    def test_a_shovel_without_confirms_keeps_the_original_sections(self):
        for mode in ("on-publish", "no-ack"):
            self.declare(f"{mode}-from", f"{mode}-to")
            self.send(f"/queues/{mode}-from", "text", subject="kept")
            shovel = {"src-uri": "amqp://", "src-queue": f"{mode}-from", "ack-mode": mode}
            shovel |= {"dest-uri": "amqp://", "dest-queue": f"{mode}-to"}
            self.expect(201, self.http.put(f"/api/parameters/shovel/%2F/{mode}", {"value": shovel}))
            self.assertEqual(self.receive(f"{mode}-to").subject, "kept", mode)
