"""The stored backups of every release and format restore."""

import json
import shutil
from pathlib import Path

from harness import REPOSITORY, Cluster
from harness.schedule_setup import ScheduleTest

FIXTURES = REPOSITORY / "management/backup/fixtures"


class Formats(ScheduleTest):
    @classmethod
    def setUpClass(cls):
        """Each test starts its own cluster."""

    def setUp(self):
        self.cluster = Cluster(1)
        self.addCleanup(self.cluster.close)
        self.http = self.cluster.broker(1).http
        # A restore writes its progress beside the backup.
        self.fixtures = Path(shutil.copytree(FIXTURES, self.cluster.path / "fixtures"))

    def restore(self, name, *flags):
        return json.loads(self.cluster.cli("restore", str(self.fixtures / name), "--json", *flags))

    def restore_release(self, release):
        self.restore(f"release-{release}.json", "--users")
        [warning] = self.restore(f"release-{release}.backup", "--data")["warnings"]
        self.assertIn("the backup has an older format", warning)
        self.assertEqual(self.bodies("orders")[:2], ["first", "second"])
        self.assertIn("app", self.cluster.cli("user", "list"))

    def test_a_retyped_built_in_exchange_gets_its_own_type_and_keeps_suitable_bindings(self):
        path = self.fixtures / "retyped.json"
        self.cluster.cli("queue", "declare", "jobs")
        self.cluster.cli("backup", str(path))
        saved = json.loads(path.read_text())
        saved["exchanges"] = {"amq.topic": "fanout", "amq.direct": "headers"}
        saved["bindings"] = [
            {"exchange": "amq.topic", "queue": "jobs", "routing_key": "news"},
            {"exchange": "amq.direct", "queue": "jobs", "routing_key": "", "arguments": {"a": 1}},
        ]
        path.write_text(json.dumps(saved))
        self.assertEqual([self.restore(path.name)["bindings"] for _ in range(2)], [1, 0])
        self.assertEqual(self.http.get("/api/exchanges/%2F/amq.topic").json["type"], "topic")

    def test_release_0_1_0(self):
        self.restore_release("0.1.0")

    def test_release_0_1_1(self):
        self.restore_release("0.1.1")

    def test_release_0_1_2(self):
        self.restore_release("0.1.2")
        self.assertEqual(self.bodies("events"), ["first", "second"])
        self.assertEqual(self.bodies("orders")[2:], ["scheduled"])

    def test_a_whole_cluster_with_messages_of_format_3(self):
        self.assertEqual(self.restore("cluster-format-1", "--all")["warnings"], [])
        keys = [message["routing_key"] for message in self.browse("orders")["items"]]
        self.assertEqual(keys, ["order.new", "order.new", "orders"])
        self.assertEqual(self.cluster.cli("stream", "read", "events", "--cursor=c"), "second\n")
        self.declare("dead")
        self.wait_for("dead", ["rejected"])

    def test_deduplication_arguments_of_an_earlier_release_and_keys_of_format_4(self):
        path = self.fixtures / "ignored.json"
        self.cluster.cli(
            "queue", "declare", "invoices", "--deduplicate-by=header", "--cache-ttl=1s"
        )
        self.cluster.cli("backup", str(path))
        self.cluster.cli("queue", "delete", "invoices")
        path.write_text(path.read_text().replace('"x-cache-ttl": 1000', '"x-cache-ttl": -1'))
        self.restore(path.name)
        policy = {"vhost": "/", "name": "p", "pattern": "invoices"}
        # The second import changes only a key that RabbitMQ lacks.
        for ttl in (1, 3650 * 86_400_000):
            policy["definition"] = {"message-deduplication": True, "cache-ttl": ttl}
            self.assertLess(self.http.post("/api/definitions", {"policies": [policy]}).status, 300)
        self.restore("data-format-4.backup", "--data")
        for key in ("left", "stays", "new"):
            self.cluster.cli("publish", "--queue=invoices", f"--deduplication-key={key}", key)
        self.assertEqual(self.bodies("invoices"), ["second", "new"])

    def test_a_damaged_or_newer_backup_of_a_cluster_restores_nothing(self):
        for name, change, reason in (
            ("0.backup", (b"second", b"sekond"), "checksum mismatch"),
            ("manifest.json", (b'"format": 1', b'"format": 2'), "newer version"),
        ):
            file = self.fixtures / "cluster-format-1" / name
            file.write_bytes(file.read_bytes().replace(*change))
            with self.assertRaisesRegex(AssertionError, reason):
                self.restore("cluster-format-1", "--all")
            self.assertEqual(self.expect(200, self.http.get("/api/queues")), [])
