"""Topic permissions and the cluster's name."""

import json

import pika
from harness import Cluster, ClusterTest, eventually

PASSWORD = "a long password"


class TopicPermissions(ClusterTest):
    def restrict(self, user):
        self.cluster.add_user(user, PASSWORD)
        path = f"/api/topic-permissions/%2F/{user}"
        body = {"exchange": "amq.topic", "write": r"^{username}\.", "read": "^public"}
        self.expect(201, self.http.put(path, body))
        self.expect(204, self.http.put(path, body))
        self.assertEqual(self.http.get(path).json, [{**body, "user": user, "vhost": "/"}])
        return path

    def channel_of(self, user):
        url = self.cluster.broker(1).amqp_url.replace("guest:guest@", "")
        parameters = pika.URLParameters(url)
        parameters.credentials = pika.PlainCredentials(user, PASSWORD)
        connection = pika.BlockingConnection(parameters)
        self.addCleanup(connection.close)
        channel = connection.channel()
        channel.confirm_delivery()
        return channel

    def test_publishes_and_bindings_are_limited_until_the_permission_is_deleted(self):
        path = self.restrict("ann")
        self.expect(204, self.http.delete("/api/permissions/%2F/ann"))
        everything = {"configure": ".*", "write": ".*", "read": ".*"}
        self.expect(201, self.http.put("/api/permissions/%2F/ann", everything))
        channel = self.channel_of("ann")
        channel.queue_declare("mine")
        channel.queue_bind("mine", "amq.topic", "public.#")
        channel.basic_publish("amq.topic", "ann.created", b"")
        channel.basic_publish("amq.direct", "bob.created", b"")
        copied = pika.BasicProperties(headers={"CC": ["bob.created"]})
        for refused in [
            lambda channel: channel.queue_bind("mine", "amq.topic", "#"),
            lambda channel: channel.basic_publish("amq.topic", "bob.created", b""),
            lambda channel: channel.basic_publish("amq.topic", "ann.created", b"", copied),
        ]:
            with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "403.* topic "):
                refused(self.channel_of("ann"))
        self.expect(404, self.http.delete(f"{path}/other"))
        self.expect(204, self.http.delete(f"{path}/amq.topic"))
        self.expect(404, self.http.get(path))
        self.channel_of("ann").basic_publish("amq.topic", "bob.created", b"")

    def test_bad_requests_change_nothing(self):
        path = self.restrict("bob")
        before = self.http.get(path).json
        valid = {"exchange": "events", "write": ".*", "read": ".*"}
        for body in [{}, {**valid, "write": "("}, {**valid, "exchange": ""}]:
            self.expect(400, self.http.put(path, body))
        self.expect(400, self.http.put("/api/topic-permissions/%2F/nobody", valid))
        self.assertEqual(self.http.get(path).json, before)

    def test_a_backup_restores_them(self):
        path, file = self.restrict("cat"), self.cluster.path / "backup.json"
        self.cluster.cli("backup", str(file), "--users")
        self.assertEqual(json.loads(file.read_text())["format"], 14)
        other = Cluster(1)
        self.addCleanup(other.close)
        other.cli("restore", str(file), "--users")
        self.assertEqual(other.broker(1).http.get(path).json, self.http.get(path).json)

    def test_deleting_a_virtual_host_removes_them(self):
        self.cluster.add_user("dan", PASSWORD, pattern=None)
        self.expect(201, self.http.put("/api/vhosts/old"))
        body = {"exchange": "events", "write": "", "read": ""}
        self.expect(201, self.http.put("/api/topic-permissions/old/dan", body))
        self.expect(204, self.http.delete("/api/vhosts/old"))
        self.assertEqual(self.http.get("/api/users/dan/topic-permissions").json, [])


class ClusterName(ClusterTest):
    def test_the_name_is_set_for_the_whole_cluster(self):
        for body in [{}, {"name": ""}, {"name": "a\nb"}]:
            self.expect(400, self.http.put("/api/cluster-name", body))
        self.expect(204, self.http.put("/api/cluster-name", {"name": "shop"}))
        path = "/api/cluster-name"
        eventually("the name is in effect", lambda: self.http.get(path).json == {"name": "shop"})
