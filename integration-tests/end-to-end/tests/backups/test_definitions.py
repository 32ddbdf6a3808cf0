"""Import and export of RabbitMQ's definitions, with `restore` and over HTTP."""

import json
import os
import subprocess
from pathlib import Path

import amqpstorm
from harness import REPOSITORY, TIMEOUT_SECONDS, Cluster, ClusterTest, binary, eventually

FIXTURE = REPOSITORY / "management/definitions/fixtures/hand-edited.json"
EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}


class DefinitionsTest(ClusterTest):
    def restore(self, file, *flags, code=0, login=None):
        """Runs `restore` on a path or a document, and returns its output and errors."""
        if not isinstance(file, Path):
            document, file = file, self.cluster.path / "definitions.json"
            file.write_text(json.dumps(document))
        command = [binary(), "restore", str(file), *flags]
        command += ["--connect", self.cluster.broker(1).address]
        environment = dict(os.environ)
        if login:
            environment["BELLWETHER_USER"], environment["BELLWETHER_PASSWORD"] = login
        done = subprocess.run(
            command,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            env=environment,
            check=False,
        )
        self.assertEqual(done.returncode, code, done.stdout + done.stderr)
        return done.stdout + done.stderr

    def channel(self, user, password, vhost):
        port = int(self.cluster.brokers[-1].amqp_url.rstrip("/").rsplit(":", 1)[1])
        connection = amqpstorm.Connection("127.0.0.1", user, password, port, virtual_host=vhost)
        self.addCleanup(connection.close)
        channel = connection.channel()
        channel.confirm_deliveries()
        return channel

    def export(self):
        return self.expect(200, self.http.get("/api/definitions"))


class ImportedFile(DefinitionsTest):
    brokers = 3

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.planned = json.loads(cls.cluster.cli("restore", str(FIXTURE), "--dry-run", "--json"))
        cls.after_dry_run = cls.http.get("/api/definitions").json
        cls.report = json.loads(cls.cluster.cli("restore", str(FIXTURE), "--json"))

    def test_a_dry_run_shows_the_same_plan_and_changes_nothing(self):
        self.assertEqual(self.planned, {**self.report, "dry_run": True})
        self.assertEqual([host["name"] for host in self.after_dry_run["vhosts"]], ["/"])
        self.assertEqual(self.after_dry_run["users"], [])

    def test_an_application_logs_in_with_its_old_password_and_redeclares(self):
        channel = self.channel("shop", "tulip", "shop")
        arguments = {"x-queue-type": "quorum", "x-message-ttl": 60000}
        channel.queue.declare("orders.new", durable=True, arguments=arguments)
        channel.exchange.declare("orders", "topic", durable=True)
        self.assertTrue(channel.basic.publish("routed", "order.new", "orders", mandatory=True))
        self.assertTrue(channel.basic.publish("direct", "orders.new", mandatory=True))
        bodies = [channel.basic.get("orders.new", no_ack=True).body for _ in range(2)]
        self.assertEqual(bodies, ["routed", "direct"])
        with self.assertRaises(amqpstorm.AMQPConnectionError):
            self.channel("shop", "crocus", "shop")

    def test_permissions_keep_their_meaning(self):
        channel = self.channel("shop", "tulip", "shop")
        with self.assertRaisesRegex(amqpstorm.AMQPChannelError, "may not configure"):
            channel.exchange.declare("amq.topic", "topic", durable=True)
        with self.assertRaisesRegex(amqpstorm.AMQPChannelError, "may not read"):
            self.channel("shop", "tulip", "shop").basic.get("my.orders")

    def test_a_topic_permission_limits_the_routing_keys(self):
        channel = self.channel("sensor", "aster", "plant")
        self.assertTrue(channel.basic.publish("1", "readings"))
        self.assertTrue(channel.basic.publish("1", "sensor.7.heat", "amq.topic"))
        with self.assertRaisesRegex(amqpstorm.AMQPError, 'may not write topic "sensor.8.heat"'):
            channel.basic.publish("1", "sensor.8.heat", "amq.topic")

    def test_the_cluster_has_its_old_name(self):
        def name():
            return self.http.get("/api/overview").json["cluster_name"]

        eventually("the name is in effect", lambda: name() == "rabbit@old")

    def test_a_policy_without_effect_still_hides_a_lower_one(self):
        found = self.expect(200, self.http.get("/api/queues/shop/orders.dead?allow_unknown=true"))
        self.assertEqual(found["policy"], "mirrored")

    def test_a_mirroring_policy_skips_a_quorum_queue(self):
        found = self.expect(200, self.http.get("/api/queues/shop/orders.new?allow_unknown=true"))
        self.assertIsNone(found["policy"])

    def test_a_second_import_changes_nothing_and_names_what_it_skips(self):
        output = self.restore(FIXTURE)
        self.assertIn("nothing to change", output)
        self.assertEqual(self.http.get("/api/queues/shop/history").json["type"], "stream")
        self.assertIn('skipped binding "later -> orders.new (retry)"', output)
        report = self.http.post("/api/definitions?report=true", FIXTURE.read_bytes())
        self.assertEqual(self.expect(200, report)["changes"], [])

    def test_an_export_reproduces_the_cluster(self):
        self.cluster.add_user("native", "dahlia", pattern=r"n.tive-\d")
        self.cluster.cli("queue", "declare", "native-1", "--delivery-limit", "3")
        self.cluster.cli("policy", "set", "native", "native-.*", "--max-length", "9")
        exported = self.export()
        self.assertIn("nothing to change", self.restore(exported))
        other = Cluster(1)
        self.addCleanup(other.close)
        self.expect(204, other.broker(1).http.post("/api/definitions", exported))
        self.assertEqual(other.broker(1).http.get("/api/definitions").json, exported)


class Refusals(DefinitionsTest):
    def test_a_file_with_one_mistake_changes_nothing(self):
        before = self.export()
        valid = {"users": [{"name": "early", "password": "x"}], "queues": [{"name": "early"}]}
        for mistake, code, place in [
            ({"exchanges": [{"name": "e", "type": "topics"}]}, 2, 'exchanges[0] ("e")'),
            ({"bindings": [{"source": "no", "destination": "early"}]}, 1, "exchange no is in"),
            ({"permissions": [{"user": "no", "vhost": "/", **EVERYTHING}]}, 1, "the user is in"),
        ]:
            document = {**valid, **mistake}
            self.assertIn(place, self.restore(document, code=code))
            answer = self.expect(400, self.http.post("/api/definitions", document))
            self.assertIn(place, answer["reason"])
        self.expect(400, self.http.post("/api/definitions", b"{"))
        self.assertEqual(self.export(), before)

    def test_only_restore_skips_the_binding_of_a_missing_queue(self):
        document = {"bindings": [{"source": "amq.topic", "destination": "exclusive", "routing_key": "a"}]}
        self.assertIn("queue exclusive is in neither", self.restore(document))
        self.expect(400, self.http.post("/api/definitions", document))

    def test_a_queue_that_differs_refuses_the_import(self):
        self.restore({"queues": [{"name": "kept", "arguments": {"x-max-length": 1}}]})
        document = {"queues": [{"name": "kept"}, {"name": "other"}]}
        output = self.restore(document, "--replace", code=1)
        self.assertIn("exists with x-max-length '1', and the file has none", output)
        self.expect(404, self.http.get("/api/queues/%2F/other"))

    def test_a_user_that_differs_needs_replace(self):
        self.restore({"users": [{"name": "twice", "password": "one", "tags": "management"}]})
        document = {"users": [{"name": "twice", "password": "two", "tags": "management"}]}
        self.assertIn("differs in password; pass --replace", self.restore(document, code=1))
        self.expect(200, self.http.as_user("twice", "one").get("/api/whoami"))
        self.assertIn('updated user "twice": password', self.restore(document, "--replace"))
        self.expect(200, self.http.as_user("twice", "two").get("/api/whoami"))

    def test_a_quota_is_checked_before_the_first_change(self):
        self.cluster.cli("cluster", "config", "set", "exchanges-max", "100")
        document = {"exchanges": [{"name": f"e{n}"} for n in range(101)]}
        check = "/api/definitions?dry_run=true"
        eventually("it applies", lambda: b"exchanges-max" in self.http.post(check, document).body)
        self.assertIn("exchanges-max allows 100", self.restore(document, code=1))
        self.expect(404, self.http.get("/api/exchanges/%2F/e0"))

    def test_only_an_administrator_imports_and_exports(self):
        self.cluster.add_user("watcher", "secret", "monitoring")
        watcher = self.http.as_user("watcher", "secret")
        for path in ["/api/definitions", "/api/definitions/%2F"]:
            self.expect(401, watcher.get(path))
            self.expect(401, watcher.post(path, {}))
        output = self.restore({"queues": []}, code=1, login=("watcher", "secret"))
        self.assertIn("requires the administrator tag", output)

    def test_names_stay_text(self):
        document = {"parameters": [{"component": "shovel", "name": "a\x1b[2J\nb"}]}
        self.assertIn(r'skipped shovel "a\u{1b}[2J\nb"', self.restore(document))


class Administrators(DefinitionsTest):
    brokers = 3

    def test_an_administrator_imports_without_permissions_and_gains_none(self):
        self.cluster.add_user("root", "secret", "administrator", pattern=None)
        queues = [{"name": f"q{n}", "vhost": "many"} for n in range(100)]
        bindings = [{**q, "source": "amq.fanout", "destination": q["name"]} for q in queues]
        self.restore({"queues": queues, "bindings": bindings}, login=("root", "secret"))
        root = self.http.as_user("root", "secret")
        self.assertEqual(len(self.expect(200, root.get("/api/definitions/many"))["bindings"]), 100)
        self.assertEqual(self.expect(200, root.get("/api/users/root/permissions")), [])

    def test_a_file_that_demotes_the_importing_user_does_not_lock_it_out(self):
        self.cluster.add_user("boss", "old", "administrator")
        document = {
            "users": [{"name": "boss", "password": "new", "tags": ""}, {"name": "zoe"}],
            "permissions": [{"user": "boss", "vhost": "own", **EVERYTHING, "configure": "^$"}],
            "queues": [{"name": "q", "vhost": "own"}],
        }
        answer = self.http.as_user("boss", "old").post("/api/definitions?report=true", document)
        notes = [note["text"] for note in self.expect(200, answer)["notes"]]
        self.assertIn("the importing user keeps its own tags", notes)
        boss = self.http.as_user("boss", "new")
        self.assertEqual(self.expect(200, boss.get("/api/permissions/own/boss"))["configure"], "^$")
        self.expect(200, boss.get("/api/users/zoe"))
        document["users"][0]["password"] = "newer"
        self.restore(document, "--replace", login=("boss", "new"))
        self.expect(200, self.http.as_user("boss", "newer").get("/api/users/zoe"))

    def test_a_per_vhost_export_is_imported_under_another_name(self):
        self.restore({"queues": [{"name": "q", "vhost": "first"}]})
        answer = self.http.get("/api/definitions/first?download=a%22b.json")
        self.assertEqual(answer.headers["Content-Disposition"], 'attachment; filename="ab.json"')
        self.expect(404, self.http.post("/api/definitions/second", answer.json))
        self.restore(answer.json, "--vhost", "second")
        self.expect(204, self.http.post("/api/definitions/%2F", answer.json))
        for vhost in ["second", "%2F"]:
            exported = self.expect(200, self.http.get(f"/api/definitions/{vhost}"))
            self.assertEqual(exported["queues"], answer.json["queues"])


class Guest(DefinitionsTest):
    def test_the_built_in_guest_imports_a_guest_that_is_loopback_only(self):
        document = {
            "users": [{"name": "guest", "password": "other", "tags": "administrator"}],
            "permissions": [{"user": "guest", "vhost": v, **EVERYTHING} for v in ["/", "more"]],
        }
        self.expect(204, self.http.post("/api/definitions", document))
        exported = self.expect(200, self.http.as_user("guest", "other").get("/api/definitions"))
        self.assertTrue(exported["users"][0]["loopback_only"])
        self.assertEqual(len(exported["permissions"]), 2)
