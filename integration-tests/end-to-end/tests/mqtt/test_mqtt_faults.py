"""MQTT and STOMP on a broker that is killed, has an alarm or loses a virtual host."""

import socket
import unittest

import pika
from harness import ClusterTest, Http, eventually
from harness.mqtt_client import MqttClient
from harness.rules.broker import large_uploads
from harness.server import Server
from harness.stomp_client import StompClient, StompError

LOGIN = ("admin", "password")
KEEP_ALIVE_SECONDS = 4


class Standalone(unittest.TestCase):
    frame_timeout = "5m"

    def setUp(self) -> None:
        flags = ["--memory-limit=96MiB", f"--frame-timeout={self.frame_timeout}"]
        self.server = self.enterContext(Server(*flags, listeners=("mqtt", "stomp"), admin=LOGIN))

    @property
    def ports(self) -> dict[str, str]:
        return self.server.addresses

    @property
    def http(self) -> Http:
        return Http(f"http://{self.ports['http']}", LOGIN)

    def mqtt(self, client_id: str, vhost: str = "/", **options: object) -> MqttClient:
        login = (f"{vhost}:{LOGIN[0]}", LOGIN[1])
        client = MqttClient(f"mqtt://{self.ports['mqtt']}", client_id, login=login, **options)
        self.addCleanup(client.close)
        return client

    def stomp(self, vhost: str = "/") -> StompClient:
        client = StompClient(f"stomp://{self.ports['stomp']}", LOGIN, vhost)
        self.addCleanup(client.close)
        return client

    def add_vhost(self, name: str) -> None:
        self.assertEqual(self.http.put(f"/api/vhosts/{name}", {}).status, 201)

    def delete_vhost(self, name: str) -> None:
        self.assertEqual(self.http.delete(f"/api/vhosts/{name}").status, 204)

    def wait_for_alarm(self) -> None:
        eventually("an alarm", lambda: self.http.get("/api/health/checks/alarms").status == 503)

    def fill_memory(self) -> list[str]:
        """Raises the memory alarm. Returns the virtual hosts whose deletion ends it."""
        self.add_vhost("ballast")
        url = f"amqp://{':'.join(LOGIN)}@{self.ports['amqp']}/ballast?heartbeat=0"
        self.enterContext(large_uploads(pika.BlockingConnection(pika.URLParameters(url))))
        self.wait_for_alarm()
        return ["ballast"]


class Faults(Standalone):
    def test_sessions_retained_messages_and_wills_survive_a_kill(self) -> None:
        self.mqtt("reader", persistent=True).subscribe("news/#", 2)
        writer = self.mqtt("writer", will="news/gone")
        for topic, body, qos in (("news/1", "kept", 1), ("news/2", "old", 2), ("news/2", "", 1)):
            self.assertTrue(writer.publish(topic, body, qos, retain=True))
        for _ in range(2):
            self.server.kill()
            self.server.restart()
            late = self.mqtt("late")
            late.subscribe("news/#")
            self.assertTrue(late.publish("news/3", "end"))
            self.assertEqual([late.receive().payload for _ in range(2)], [b"kept", b"end"])
        reader = self.mqtt("reader", persistent=True)
        self.assertTrue(reader.session_present)
        # Paho hands over a QoS 2 message only at its PUBREL, which later messages overtake.
        bodies = [reader.receive().payload for _ in range(6)]
        bodies.remove(b"old")
        self.assertEqual(bodies, [b"kept", b"", b"writer", b"end", b"end"])

    def test_a_deleted_virtual_host_closes_its_clients_and_leaves_nothing(self) -> None:
        self.add_vhost("plant")
        device = self.mqtt("device", "plant", persistent=True, will="gone")
        self.assertTrue(device.publish("news", "old", retain=True))
        page = self.stomp("plant")
        page.subscribe("/topic/quiet")
        self.delete_vhost("plant")
        self.assertRaises(ConnectionError, device.receive)
        self.assertRaises(StompError, page.receive)
        self.add_vhost("plant")
        device = self.mqtt("device", "plant", persistent=True)
        self.assertFalse(device.session_present)
        device.subscribe("#")
        self.stomp("plant").publish("/topic/news", b"new")
        self.assertEqual(device.receive().payload, b"new")

    def test_publishers_wait_during_a_disk_alarm_and_lose_nothing(self) -> None:
        reader, writer, sender = self.mqtt("reader"), self.mqtt("writer"), self.stomp()
        reader.subscribe("news")
        sender.publish("/queue/jobs", b"job")
        self.server.cli("cluster", "config", "set", "disk-free-min", "1024GiB")
        self.wait_for_alarm()
        sent = writer.paho.publish("news", "mqtt", 1)
        sender.send("SEND", {"destination": "/topic/news", "receipt": "1"}, b"stomp")
        self.finish_job()
        self.server.cli("cluster", "config", "unset", "disk-free-min")
        eventually("a PUBACK", lambda: writer.poll() or sent.is_published())
        self.assertEqual(sender.receive().command, "RECEIPT")
        self.assertEqual({reader.receive().payload for _ in range(2)}, {b"mqtt", b"stomp"})

    def test_subscribers_resume_and_acknowledge_during_a_disk_alarm(self) -> None:
        reader, writer = self.mqtt("reader", persistent=True), self.mqtt("writer", persistent=True)
        reader.subscribe("news", 2)
        reader.close()
        for qos in (1, 2):
            self.assertTrue(writer.publish("news", f"old {qos}", qos))
        self.server.cli("cluster", "config", "set", "disk-free-min", "1024GiB")
        self.wait_for_alarm()
        self.mqtt("other").paho.publish("news", "new 1", 1)
        writer.paho.publish("news", "new 2", 2)

        reader = self.mqtt("reader", persistent=True)
        self.assertEqual([reader.receive().payload for _ in range(2)], [b"old 1", b"old 2"])
        # The SUBACK follows the commit of the acknowledgements.
        reader.subscribe("more")
        self.assertFalse(reader.messages)
        reader = self.mqtt("reader", persistent=True)
        reader.subscribe("more")
        self.assertFalse(reader.messages)
        self.server.cli("cluster", "config", "unset", "disk-free-min")
        self.assertEqual({reader.receive().payload for _ in range(2)}, {b"new 1", b"new 2"})

    def test_will_follows_the_messages_that_wait_for_disk_space(self) -> None:
        self.server.cli("cluster", "config", "set", "disk-free-min", "1024GiB")
        self.wait_for_alarm()
        reader, device = self.mqtt("reader"), self.mqtt("device", will="status")
        reader.subscribe("status")
        self.mqtt("polite", will="status").close()
        device.paho.publish("status", "online", 1)
        device.paho.socket().shutdown(socket.SHUT_WR)
        self.assertRaises(ConnectionError, device.receive)
        self.mqtt("silent", will="status").paho.socket().shutdown(socket.SHUT_WR)
        self.assertEqual(reader.receive().payload, b"silent")
        self.server.cli("cluster", "config", "unset", "disk-free-min")
        self.assertEqual([reader.receive().payload for _ in range(2)], [b"online", b"device"])

    def test_publishers_wait_during_a_memory_alarm_and_stay_connected(self) -> None:
        reader, sender, worker = self.mqtt("reader"), self.stomp(), self.mqtt("worker")
        reader.subscribe("news")
        sender.publish("/queue/jobs", b"job")
        worker.subscribe("tasks", 2)
        self.assertTrue(reader.publish("tasks", "task", 2))
        ballast = self.fill_memory()

        sender.send("SEND", {"destination": "/topic/news", "receipt": "1"}, b"stomp")
        self.finish_job()
        # The worker's PUBREC has to overtake its publish.
        sent = worker.paho.publish("news", "mqtt", 1)
        self.assertEqual(worker.receive().payload, b"task")
        # The broker does not read as far as this client's pings.
        busy, log = self.mqtt("busy", keep_alive=KEEP_ALIVE_SECONDS), []
        busy.paho.on_log = lambda _c, _u, _level, line: log.append(line)
        bodies = [b"%100d" % number for number in range(100)]
        for body in bodies:
            busy.paho.publish("news", body, 0)
        eventually("a PINGRESP", lambda: busy.poll() or "Received PINGRESP" in log)
        reader.poll()
        self.assertFalse(reader.messages)

        for host in ballast:
            self.delete_vhost(host)
        eventually("a PUBACK", lambda: worker.poll() or sent.is_published())
        self.assertEqual(sender.receive().command, "RECEIPT")
        received = [reader.receive().payload for _ in range(len(bodies) + 2)]
        received.remove(b"mqtt")
        received.remove(b"stomp")
        self.assertEqual(received, bodies)

    def finish_job(self) -> None:
        consumer = self.stomp()
        consumer.subscribe("/queue/jobs", "client")
        job = consumer.receive()
        self.assertEqual(job.body, b"job")
        consumer.call("ACK", {"id": job.headers["ack"]})


class FullCluster(ClusterTest):
    brokers = 3

    def connect(self, broker: int) -> MqttClient:
        client = MqttClient(self.cluster.broker(broker).mqtt_url, "reader", persistent=True)
        self.addCleanup(client.close)
        return client

    def test_acknowledgement_holds_on_every_broker_while_all_disks_are_full(self) -> None:
        reader = self.connect(1)
        reader.subscribe("news")
        reader.paho.manual_ack_set(True)
        self.assertTrue(reader.publish("news", "old"))
        self.cluster.cli("cluster", "config", "set", "disk-free-min", "1024GiB")
        eventually(
            "all disks are full",
            lambda: all(node.get("disk_free_alarm") for node in self.http.get("/api/nodes").json),
        )
        reader = self.connect(2)
        self.assertEqual(reader.receive().payload, b"old")
        # The SUBACK follows the commit of the acknowledgement.
        reader.subscribe("more")
        for broker in (1, 3):
            reader = self.connect(broker)
            reader.subscribe("more")
            reader.poll()
            self.assertEqual((reader.session_present, len(reader.messages)), (True, 0))
