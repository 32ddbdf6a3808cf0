"""Runs the commands of docs/start/migrating.md as written. A second cluster stands in for RabbitMQ."""

import base64
import hashlib
import json
import os
import re
import signal
import subprocess
from pathlib import Path
from urllib.parse import urlsplit

import pika
from harness import REPOSITORY, TIMEOUT_SECONDS, Cluster, ClusterTest, binary, eventually, stop
from harness.mqtt_client import MqttClient

GUIDE = REPOSITORY / "docs/start/migrating.md"
PASSWORD = "crocus"
HASH = base64.b64encode(b"salt" + hashlib.sha256(b"salt" + PASSWORD.encode()).digest()).decode()
DEFINITIONS = {
    "vhosts": [{"name": "shop"}],
    "users": [{"name": "admin", "password_hash": HASH, "tags": ["administrator"]}],
    "permissions": [
        {"user": "admin", "vhost": "shop", "configure": ".*", "write": ".*", "read": ".*"}
    ],
    "queues": [{"name": name, "vhost": "shop", "durable": True} for name in ("jobs", "kept")],
}
# RabbitMQ keeps an MQTT session as a queue with bindings.
SESSION = "mqtt-subscription-pumpqos1"
SUBSCRIPTION = {
    "vhost": "shop",
    "source": "amq.topic",
    "routing_key": "commands.*",
    "destination": SESSION,
    "destination_type": "queue",
}
RABBITMQCTL = 'rabbitmqctl() { [ "$1" = export_definitions ] && cp exported.json "$2"; }\n'


def amqp_address(cluster):
    return urlsplit(cluster.broker(1).amqp_url).netloc.rpartition("@")[2]


class MigrationGuide(ClusterTest):
    def channel(self, cluster):
        url = f"amqp://admin:{PASSWORD}@{amqp_address(cluster)}/shop"
        connection = pika.BlockingConnection(pika.URLParameters(url))
        self.addCleanup(connection.close)
        channel = connection.channel()
        channel.confirm_delivery()
        return channel

    def start(self, script):
        environment = {**os.environ, "BELLWETHER_CONNECT": self.cluster.broker(1).address}
        environment["PATH"] = f"{Path(binary()).parent}:{environment['PATH']}"
        process = subprocess.Popen(
            ["bash", "-e", "-c", script],
            cwd=self.cluster.path,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.addCleanup(lambda: process.returncode is None and stop(process))
        return process

    def finish(self, process):
        output, _ = process.communicate(timeout=TIMEOUT_SECONDS)
        self.assertEqual(process.returncode, 0, output)
        return output

    def test_the_guide_moves_definitions_and_messages(self):
        source = Cluster(1)
        self.addCleanup(source.close)
        self.expect(204, source.broker(1).http.post("/api/definitions", DEFINITIONS))
        exported = source.broker(1).http.as_user("admin", PASSWORD).get("/api/definitions")
        definitions = json.loads(exported.body)
        definitions["queues"].append({"name": SESSION, "vhost": "shop", "durable": True})
        definitions["bindings"].append(SUBSCRIPTION)
        (self.cluster.path / "exported.json").write_text(json.dumps(definitions))
        old = self.channel(source)
        old.queue_declare(SESSION, durable=True)
        old.queue_bind(SESSION, "amq.topic", "commands.*")
        old.basic_publish("amq.topic", "commands.open", "", pika.BasicProperties(delivery_mode=2))
        old.basic_publish("", "jobs", "waiting")

        text = GUIDE.read_text().replace("rabbit-1", amqp_address(source))
        blocks = re.findall(r"```sh\n(.*?)\s*```", text.replace("=...", f"={PASSWORD}"), re.DOTALL)
        copy, check, _, _, follow, _, federate, unlink, back = (block.strip() for block in blocks)
        passwords = check.splitlines()[0]
        self.finish(self.start(RABBITMQCTL + copy))
        self.assertIn("jobs", self.finish(self.start(check)))

        new = self.channel(self.cluster)

        def received():
            return eventually("a message arrives", lambda: new.basic_get("jobs", True)[2])

        following = self.start(f"{passwords}\nexec {follow}")
        self.assertEqual(received(), b"waiting")
        old.basic_publish("", "jobs", "forwarded")
        self.assertEqual(received(), b"forwarded")
        following.send_signal(signal.SIGINT)
        following.communicate(timeout=TIMEOUT_SECONDS)

        once = f"{passwords}\n{follow.removesuffix('--follow')}"
        old.basic_publish("", "jobs", "last")
        old.basic_publish("", "kept", "excluded")
        self.assertIn("kept", self.finish(self.start(f"{once} --exclude 'ke*'")))
        self.assertEqual(received(), b"last")
        self.assertIsNone(new.basic_get("kept")[0])
        self.finish(self.start(once))
        self.assertEqual(new.basic_get("kept")[2], b"excluded")

        device = MqttClient(self.cluster.broker(1).mqtt_url, "pump", True, ("shop:admin", PASSWORD))
        self.addCleanup(device.close)
        self.assertTrue(device.session_present)
        self.assertEqual(device.receive().topic, "commands/open")
        new.basic_publish("amq.topic", "commands.close", "")
        # The interrupted move may have repeated the first command.
        eventually("it is still subscribed", lambda: device.receive().topic == "commands/close")
        definitions["bindings"].append({**SUBSCRIPTION, "routing_key": "added.later"})
        (self.cluster.path / "exported.json").write_text(json.dumps(definitions))
        again = self.start(f"{passwords}\nexport BELLWETHER_USER=admin\n{RABBITMQCTL}{copy}")
        self.assertIn("pump", again.communicate(timeout=TIMEOUT_SECONDS)[0])
        device.publish("added.later", "")
        eventually("it has the new filter", lambda: device.receive().topic == "added.later")
        for topic_filter in ("added.later", "commands/+"):
            device.unsubscribe(topic_filter)
        device.subscribe("last")
        for topic in ("added.later", "commands/open", "last"):
            device.publish(topic, "")
        self.assertEqual(device.receive().topic, "last")

        (self.cluster.path / "rabbit.password").write_text(PASSWORD)
        login = f"{passwords}\n{federate.splitlines()[0]}\n"
        self.finish(self.start(login + federate))
        old.basic_publish("", "jobs", "federated")
        deliveries = new.consume("jobs", auto_ack=True, inactivity_timeout=TIMEOUT_SECONDS)
        self.assertEqual(next(deliveries)[2], b"federated")
        new.cancel()
        self.finish(self.start(login + unlink))
        eventually(
            "the link has gone",
            lambda: old.queue_declare("jobs", passive=True).method.consumer_count == 0,
        )

        new.basic_publish("", "jobs", "back")
        self.finish(self.start(login + back))
        self.assertEqual(eventually("it is back", lambda: old.basic_get("jobs", True)[2]), b"back")
