"""Tools that were written for RabbitMQ: AMQPStorm's management client and rabbitmqadmin v1."""

import json
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from urllib.parse import urlsplit

from amqpstorm.management import ApiError, ManagementApi
from harness import ClusterTest, eventually


def fetch_rabbitmqadmin():
    """Takes the script out of Debian's server package, once, without installing the package."""
    script = Path(sys.prefix) / "rabbitmqadmin"
    if script.exists():
        return script
    with tempfile.TemporaryDirectory() as directory:

        def run(*command):
            subprocess.run(command, cwd=directory, check=True, stdout=subprocess.DEVNULL)

        # Package lists of its own, because the system's may be missing or out of date.
        Path(directory, "lists", "partial").mkdir(parents=True)
        options = (f"Dir::State::Lists={directory}/lists", f"Dir::Cache={directory}")
        apt = ["apt-get", "-qq", *(f"-o{option}" for option in options)]
        run(*apt, "update")
        run(*apt, "download", "rabbitmq-server")
        run("dpkg-deb", "--extract", next(Path(directory).glob("*.deb")), "package")
        shutil.copy(Path(directory, "package/usr/bin/rabbitmqadmin"), script)
    return script


class AmqpStorm(ClusterTest):
    def setUp(self):
        self.api = ManagementApi(self.http.url, "guest", "guest")
        self.addCleanup(self.api.__exit__)

    def test_reads_the_cluster(self):
        self.assertEqual(self.api.overview()["product_name"], "Bellwether")
        self.assertEqual(self.api.whoami()["name"], "guest")
        self.assertEqual(self.api.aliveness_test(), {"status": "ok"})
        self.assertEqual(self.api.healthchecks.get(), {"status": "ok"})
        (node,) = self.api.nodes()
        self.assertTrue(self.api.node(node["name"])["running"])

    def test_manages_a_virtual_host_from_start_to_end(self):
        api, host = self.api, {"virtual_host": "storm"}
        api.virtual_host.create("storm")
        api.user.create("storm", "correct horse", tags="management")
        api.user.set_permission("storm", "storm")
        self.assertEqual(api.virtual_host.get_permissions("storm")[0]["user"], "storm")
        api.exchange.declare("events", "topic", **host)
        for name in ("a", "b", "c"):
            api.queue.declare(name, **host)
        self.assertEqual([q["name"] for q in api.queue.list(page_size=2, **host)], ["a", "b", "c"])
        api.queue.bind("a", "events", "order.*", **host)
        self.assertEqual(api.basic.publish("x", "order.1", "events", **host), {"routed": True})
        self.assertEqual([message.body for message in api.basic.get("a", **host)], ["x"])
        api.queue.unbind("a", "events", "order.*", **host)
        self.assertEqual(api.exchange.bindings("events", **host), [])
        api.virtual_host.delete("storm")
        with self.assertRaises(ApiError) as raised:
            api.queue.get("a", **host)
        self.assertEqual(raised.exception.error_code, 404)


@unittest.skipUnless(shutil.which("apt-get"), "rabbitmqadmin comes from a Debian package")
class Rabbitmqadmin(ClusterTest):
    def admin(self, line):
        port = f"--port={urlsplit(self.http.url).port}"
        command = [sys.executable, fetch_rabbitmqadmin(), "--host=127.0.0.1", port, "-fraw_json"]
        done = subprocess.run(
            [*command, *line.split()], capture_output=True, text=True, check=False
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout

    def test_declares_publishes_gets_exports_and_imports(self):
        self.admin("declare queue name=jobs queue_type=quorum")
        self.admin("declare exchange name=work type=direct")
        self.admin("declare binding source=work destination=jobs routing_key=k")
        self.assertEqual(
            self.admin("publish exchange=work routing_key=k payload=hi"), "Message published\n"
        )
        listed = [{"name": "jobs", "messages": 1}]
        eventually(
            "it shows", lambda: json.loads(self.admin("list queues name messages")) == listed
        )
        self.assertEqual(json.loads(self.admin("get queue=jobs"))[0]["payload"], "hi")
        bindings, file = self.admin("list bindings"), self.cluster.path / "definitions.json"
        self.admin(f"export {file}")
        self.admin("delete queue name=jobs")
        self.admin("delete exchange name=work")
        self.admin(f"import {file}")
        self.assertEqual(self.admin("list bindings"), bindings)
