"""What monitoring and provisioning tools expect of the HTTP API."""

from harness import eventually
from harness.queue_setup import QueueTest


class Operators(QueueTest):
    def test_unset_fields_may_be_empty_or_null(self):
        unset = {"arguments": None, "auto_delete": None, "node": ""}
        self.expect(201, self.http.put("/api/queues/%2F/plain", {"type": "", **unset}))
        self.expect(201, self.http.put("/api/exchanges/%2F/plain", {"type": "topic", **unset}))
        binding = {"routing_key": "", "arguments": None}
        self.expect(201, self.http.post("/api/bindings/%2F/e/plain/q/plain", binding))
        host = {"description": "", "tags": None, "default_queue_type": "", "tracing": False}
        self.expect(201, self.http.put("/api/vhosts/unset", host))

    def test_a_field_that_cannot_be_stored_is_refused(self):
        refusal = self.expect(400, self.http.put("/api/vhosts/traced", {"tracing": True}))
        self.assertIn("tracing", refusal["reason"])
        self.expect(404, self.http.get("/api/vhosts/traced"))
        self.declare("bound")
        binding = {"routing_key": "key", "arguments": {"note": ["dropped"]}}
        self.expect(400, self.http.post("/api/bindings/%2F/e/amq.direct/q/bound", binding))

    def test_bindings_that_differ_in_their_arguments_are_deleted_separately(self):
        self.declare("shared")
        path = "/api/bindings/%2F/e/amq.direct/q/shared"
        for feature in ("billing", "export"):
            binding = {"routing_key": "key", "arguments": {"feature": feature}}
            self.expect(201, self.http.post(path, binding))
        billing, export = self.expect(200, self.http.get(path))
        self.assertEqual(export["arguments"], {"feature": "export"})
        self.expect(204, self.http.delete(f"{path}/{export['properties_key']}"))
        self.assertEqual(self.expect(200, self.http.get(path)), [billing])

    def test_starving_messages_are_named_and_a_policy_ends_their_wait(self):
        queue = {"durable": True, "arguments": {"x-queue-type": "quorum"}}
        self.expect(201, self.http.put("/api/queues/%2F/starved", queue))
        self.publish("starved", "1", priority=0)
        self.publish("starved", "2")

        def problems():
            return str(self.http.get("/api/bellwether/queues/%2F/starved/explain").json["problems"])

        eventually("starvation is named", lambda: "1 message can starve" in problems())
        policy = {"pattern": "^starved$", "definition": {"ignore-priorities": True}}
        self.expect(201, self.http.put("/api/policies/%2F/in-order", policy))
        eventually("the policy applies", lambda: "can starve" not in problems())
        self.publish("starved", "3", priority=0)
        self.publish("starved", "4", priority=9)
        get = {"count": 4, "ackmode": "ack_requeue_false", "encoding": "auto"}
        messages = self.expect(200, self.http.post("/api/queues/%2F/starved/get", get))
        self.assertEqual([message["payload"] for message in messages], ["1", "2", "3", "4"])

    def test_the_list_of_all_exchanges_equals_those_of_the_virtual_hosts(self):
        for host in ("bare", "used"):
            self.expect(201, self.http.put(f"/api/vhosts/{host}", {}))
        self.expect(201, self.http.put("/api/exchanges/used/own", {"type": "topic"}))
        listed = self.expect(200, self.http.get("/api/exchanges"))
        for host in ("bare", "used"):
            own = self.expect(200, self.http.get(f"/api/exchanges/{host}"))
            self.assertEqual([one for one in listed if one["vhost"] == host], own)

    def test_figures_have_the_types_and_the_meaning_of_rabbitmq(self):
        [node] = self.expect(200, self.http.get("/api/nodes"))
        memory = self.expect(200, self.http.get(f"/api/nodes/{node['name']}/memory"))["memory"]
        self.assertGreater(memory["total"]["rss"], 0)
        self.assertIsInstance(node["sockets_used"], int)
        self.assertEqual(self.http.get("/api/nodes/rabbit@1").json["name"], node["name"])
        self.declare("sized")
        self.publish("sized", "abc", "defgh", content_type="text/plain")
        expected = {"message_bytes": 8, "message_bytes_ready": 8, "consumer_utilisation": 0}
        path = "/api/queues/%2F/sized"
        eventually("bodies count", lambda: expected.items() <= self.http.get(path).json.items())
        self.assertEqual(self.http.get(path).json["message_stats"]["confirm"], 2)

    def test_the_realm_is_that_of_rabbitmq(self):
        challenge = self.http.anonymous().get("/api/overview").headers["WWW-Authenticate"]
        self.assertEqual(challenge, 'Basic realm="RabbitMQ Management"')

    def test_a_tagged_user_with_empty_patterns_sees_queues_but_no_messages(self):
        self.declare("watched")
        user = {"password": "a long password", "tags": "management"}
        self.expect(201, self.http.put("/api/users/viewer", user))
        nothing = {"configure": "", "write": "", "read": ""}
        self.expect(201, self.http.put("/api/permissions/%2F/viewer", nothing))
        viewer = self.http.as_user("viewer", user["password"])
        self.assertEqual(self.expect(200, viewer.get("/api/queues/%2F/watched"))["messages"], 0)
        order = {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"}
        self.assertIn(viewer.post("/api/queues/%2F/watched/get", order).status, (401, 403))

    def test_an_oversized_body_is_answered_after_it_has_been_sent(self):
        self.expect(413, self.http.put("/api/queues/%2F/large", b" " * (8 << 20)))


class Aliveness(QueueTest):
    brokers = 3

    def test_aliveness_fails_while_no_queue_can_confirm(self):
        self.declare("only")
        path = "/api/aliveness-test/%2F"
        eventually("it passes", lambda: self.http.get(path).status == 200)
        for broker in self.cluster.brokers[1:]:
            self.freeze(broker)
        eventually("it fails", lambda: self.http.get(path).status == 503)
