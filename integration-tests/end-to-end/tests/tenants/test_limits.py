"""Limits of virtual hosts and users, and operator policies: across brokers, and their management.

The rule table (test_rules.py) checks each limit on each protocol.
"""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from urllib.parse import urlsplit

import pika
from harness import ClusterTest
from harness.mqtt_client import MqttClient

PASSWORD = "snowdrop"
EVERYTHING = dict.fromkeys(("configure", "write", "read"), ".*")
CAP = {"pattern": "", "apply-to": "queues", "priority": 0, "definition": {"max-length": 3}}


def close(connection):
    """The broker may have closed it, or may be dead."""
    with suppress(pika.exceptions.AMQPError):
        connection.close()


class LimitsTest(ClusterTest):
    def add_tenant(self, name):
        """Adds a virtual host and a policymaker, both with this name."""
        self.tenant = name
        self.expect(201, self.http.put(f"/api/vhosts/{name}"))
        user = {"password": PASSWORD, "tags": "policymaker"}
        self.expect(201, self.http.put(f"/api/users/{name}", user))
        self.expect(201, self.http.put(f"/api/permissions/{name}/{name}", EVERYTHING))

    def limit(self, kind, name, value):
        path = f"/api/{kind}-limits/{self.tenant}/{name}"
        self.expect(204, self.http.put(path, {"value": value}))

    def connect(self, broker=1):
        """Returns None at the limit."""
        port = urlsplit(self.cluster.broker(broker).amqp_url).port
        url = f"amqp://{self.tenant}:{PASSWORD}@127.0.0.1:{port}/{self.tenant}?heartbeat=0"
        try:
            connection = pika.BlockingConnection(pika.URLParameters(url))
        except pika.exceptions.AMQPConnectionError as error:
            self.assertIn("connection limit", str(error))
            return None
        self.addCleanup(close, connection)
        return connection


class AcrossBrokers(LimitsTest):
    brokers = 3

    def test_a_burst_fills_the_limit_exactly_and_a_close_frees_a_place(self):
        self.add_tenant("burst")
        self.limit("vhost", "max-connections", 4)
        with ThreadPoolExecutor(12) as threads:
            admitted = [it for it in threads.map(self.connect, [1, 2, 3] * 4) if it]
        self.assertEqual(len(admitted), 4)
        admitted[0].close()
        self.assertTrue(self.connect(2))
        self.assertIsNone(self.connect(3))

    def test_channels_and_exclusive_queues_count_on_every_broker(self):
        self.add_tenant("spread")
        self.limit("vhost", "max-queues", 1)
        self.connect(1).channel().queue_declare("first", exclusive=True)
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "queue limit"):
            self.connect(2).channel().queue_declare("", exclusive=True)
        self.limit("user", "max-channels", 1)
        with self.assertRaisesRegex(pika.exceptions.ConnectionClosedByBroker, "channel limit"):
            self.connect(3).channel()

    def test_the_clients_of_a_dead_broker_fail_over_at_the_limit(self):
        self.add_tenant("failover")
        self.limit("user", "max-connections", 1)
        self.assertTrue(self.connect(3))
        self.assertIsNone(self.connect(2))
        self.addCleanup(self.cluster.wait_for_restart, self.cluster.kill(3))
        self.assertTrue(self.connect(2))


class Management(LimitsTest):
    def test_only_an_administrator_changes_them_and_mistakes_are_named(self):
        self.add_tenant("own")
        tenant = self.http.as_user("own", PASSWORD)
        for path, body in [
            ("vhost-limits/own/max-queues", {"value": 9}),
            ("user-limits/own/max-channels", {"value": 9}),
            ("operator-policies/own/cap", CAP),
            ("parameters/operator_policy/own/cap", {"value": CAP}),
            ("parameters/vhost-limits/own/limits", {"value": {"max-queues": 9}}),
        ]:
            self.assertLess(self.http.put(f"/api/{path}", body).status, 300, path)
            self.expect(401, tenant.put(f"/api/{path}", body))
            self.expect(401, tenant.delete(f"/api/{path}"))
        for status, path, body in [
            (400, "user-limits/own/max-queues", {"value": 1}),
            (400, "vhost-limits/own/max-queues", {"value": "many"}),
            (400, "operator-policies/own/cap", {**CAP, "apply-to": "exchanges"}),
            (404, "user-limits/nobody/max-channels", {"value": 1}),
            (404, "vhost-limits/nowhere/max-queues", {"value": 1}),
            (204, "users/own", {"password": PASSWORD, "limits": {}}),
        ]:
            self.expect(status, self.http.put(f"/api/{path}", body))
        for path, expected in [
            ("vhost-limits", {"vhost": "own", "value": {"max-queues": 9}}),
            ("user-limits", {"user": "own", "value": {"max-channels": 9}}),
            ("operator-policies", {"vhost": "own", "name": "cap", **CAP}),
        ]:
            self.assertEqual(tenant.get(f"/api/{path}").json, [expected])

    def test_an_operator_policy_caps_the_declaration_and_the_policy(self):
        self.add_tenant("capped")
        self.connect().channel().queue_declare("jobs", durable=True, arguments={"x-max-length": 8})
        own = {"pattern": "", "definition": {"max-length": 7, "message-ttl": 500}}
        self.expect(201, self.http.put("/api/policies/capped/own", own))
        flags = ["--vhost=capped", "--max-length=3", "--message-ttl=1h"]
        self.cluster.cli("operator-policy", "set", "cap", "jo.*", *flags)
        queue = self.http.get("/api/queues/capped/jobs?allow_unknown=true").json
        self.assertEqual((queue["policy"], queue["operator_policy"]), ("own", "cap"))
        for field in ("effective_policy_definition", "effective_options"):
            self.assertEqual(queue[field], {"max-length": 3, "message-ttl": 500})

    def test_limits_of_zero_spare_the_topic_log_and_the_operator(self):
        self.add_tenant("closed")
        self.limit("vhost", "max-queues", 0)
        url = self.cluster.broker(1).mqtt_url
        MqttClient(url, "device", True, ("closed:closed", PASSWORD)).close()
        self.cluster.cli("limit", "set", "max-connections", "0", "--vhost=closed")
        self.assertIsNone(self.connect())
        self.cluster.cli("limit", "clear", "max-connections", "--vhost=closed")
        self.assertTrue(self.connect())

    def test_an_import_beyond_max_queues_changes_nothing_unless_it_raises_the_limit(self):
        self.add_tenant("small")
        self.limit("vhost", "max-queues", 1)
        file = {"queues": [{"name": name, "vhost": "small"} for name in "ab"]}
        refusal = self.expect(400, self.http.post("/api/definitions", file))
        self.assertIn("max-queues allows 1", refusal["reason"])
        self.assertEqual(self.http.get("/api/queues/small").json, [])
        file["vhosts"] = [{"name": "small", "limits": {"max-queues": 2}}]
        self.expect(204, self.http.post("/api/definitions", file))

    def test_they_survive_a_backup_and_an_export_and_end_with_their_owner(self):
        self.add_tenant("saved")
        self.connect().channel().queue_declare("beyond", durable=True)
        self.limit("vhost", "max-queues", 0)
        self.limit("user", "max-connections", 5)
        self.expect(201, self.http.put("/api/operator-policies/saved/cap", CAP))
        backup = self.cluster.path / "backup.json"
        self.cluster.cli("backup", str(backup), "--users", "--vhost=saved")
        self.assertEqual(json.loads(backup.read_text())["format"], 14)
        export = self.cluster.path / "export.json"
        export.write_bytes(self.http.get("/api/definitions").body)

        def stored(http):
            kinds = ("vhost-limits", "user-limits", "operator-policies")
            rows = [row for kind in kinds for row in http.get(f"/api/{kind}").json]
            return [row for row in rows if "saved" in row.values()]

        expected = stored(self.http)
        self.assertEqual(len(expected), 3)
        for arguments in ([str(backup), "--users", "--vhost=saved"], [str(export)]):
            self.expect(204, self.http.delete("/api/vhosts/saved"))
            self.expect(204, self.http.delete("/api/users/saved"))
            self.assertEqual(stored(self.http), [])
            self.cluster.cli("restore", *arguments, "--without-links")
            self.assertEqual(stored(self.http), expected)
