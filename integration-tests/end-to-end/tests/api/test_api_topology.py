"""Queues, exchanges, bindings and policies over HTTP, and their equivalence with AMQP."""

from amqpstorm import AMQPChannelError, UriConnection
from harness import ClusterTest, eventually, segment

QUEUES, EXCHANGES, BINDINGS = "/api/queues/%2F", "/api/exchanges/%2F", "/api/bindings/%2F"


class Topology(ClusterTest):
    def channel(self):
        connection = UriConnection(self.cluster.broker(1).amqp_url)
        self.addCleanup(connection.close)
        return connection.channel()

    def test_queue_is_created_once_and_deleted_once(self):
        path = f"{QUEUES}/{segment('a/b <é>')}"
        body = {"durable": "true", "arguments": {"x-max-length": 5, "custom": [1]}}
        self.expect(404, self.http.get(path))
        self.expect(201, self.http.put(path, body))
        self.expect(204, self.http.put(path, body))
        queue = self.expect(200, self.http.get(path))
        self.assertEqual((queue["name"], queue["vhost"], queue["durable"]), ("a/b <é>", "/", True))
        self.assertEqual(queue["arguments"], {**body["arguments"], "x-queue-type": "classic"})
        self.expect(204, self.http.delete(path))
        self.expect(404, self.http.delete(path))

    def test_declarations_over_http_and_amqp_are_equivalent(self):
        arguments = {"x-message-ttl": 1000, "x-queue-type": "quorum"}
        self.expect(201, self.http.put(f"{QUEUES}/http", {"durable": True, "arguments": arguments}))
        self.channel().queue.declare("http", durable=True, arguments=arguments)
        with self.assertRaisesRegex(AMQPChannelError, "inequivalent arg 'x-message-ttl'"):
            self.channel().queue.declare("http", durable=True)

        self.channel().queue.declare("amqp", arguments={"x-max-length": 3})
        same_meaning = {"arguments": {"x-max-length": 3, "ignored": 1}}
        self.expect(204, self.http.put(f"{QUEUES}/amqp", same_meaning))
        refusal = self.expect(400, self.http.put(f"{QUEUES}/amqp", {"durable": True}))
        self.assertIn("inequivalent arg 'durable'", refusal["reason"])

    def test_options_in_effect_and_ignored_ones_are_shown(self):
        arguments = {"x-queue-mode": "lazy", "x-overflow": "reject-publish"}
        self.channel().queue.declare("shown", durable=True, arguments=arguments)
        policy = {"pattern": "^shown$", "definition": {"max-length": 0, "ha-mode": "all"}}
        self.expect(201, self.http.put("/api/policies/%2F/shown", policy))
        queue = self.expect(200, self.http.get(f"{QUEUES}/shown"))
        self.assertEqual(
            queue["effective_options"], {"max-length": 0, "overflow": "reject-publish"}
        )
        self.assertEqual([one["name"] for one in queue["ignored"]], ["x-queue-mode", "ha-mode"])
        described = self.cluster.cli("queue", "describe", "shown")
        self.assertRegex(described, "ignored +ha-mode: queues are always replicated")
        self.expect(204, self.http.delete("/api/policies/%2F/shown"))

    def test_every_channel_can_have_a_consumer_beyond_the_consumer_limit(self):
        connection = UriConnection(self.cluster.broker(1).amqp_url)
        self.addCleanup(connection.close)
        channel = connection.channel()
        channel.queue.declare("many")
        for _ in range(1024):
            channel.basic.consume(print, "many")
        connection.channel().basic.consume(print, "many")
        self.assertEqual(channel.queue.declare("many", passive=True)["consumer_count"], 1025)

    def test_native_declaration_matches_either_durable_flag(self):
        self.cluster.cli("queue", "declare", "native")
        for durable in (True, False):
            self.expect(204, self.http.put(f"{QUEUES}/native", {"durable": durable}))

    def test_exclusive_queue_is_shown_and_locked(self):
        self.channel().queue.declare("mine", exclusive=True)
        self.assertTrue(self.expect(200, self.http.get(f"{QUEUES}/mine"))["exclusive"])
        self.assertIn("exclusive", self.expect(400, self.http.put(f"{QUEUES}/mine"))["reason"])

    def test_bad_declarations_create_nothing(self):
        for body in (b"{", b"[1]", {"durable": "x"}, {"arguments": {"x-queue-type": "ring"}}):
            self.expect(400, self.http.put(f"{QUEUES}/bad", body))
        self.expect(404, self.http.get(f"{QUEUES}/bad"))
        self.expect(400, self.http.put(f"{QUEUES}/{'x' * 256}"))
        self.expect(400, self.http.put(f"{QUEUES}/%FF"))
        self.expect(401, self.http.put(f"{QUEUES}/amq.mine"))
        self.expect(404, self.http.put("/api/queues/absent/q"))
        self.expect(400, self.http.put(f"{EXCHANGES}/bad", {"type": "x-delayed-message"}))

    def test_exchanges_include_the_standard_ones_which_cannot_be_changed(self):
        names = {one["name"] for one in self.expect(200, self.http.get(EXCHANGES))}
        self.assertLessEqual({"", "amq.direct", "amq.topic", "amq.headers"}, names)
        self.assertEqual(self.expect(200, self.http.get(f"{EXCHANGES}/amq.default"))["name"], "")
        body = {"type": "topic", "durable": True}
        self.expect(204, self.http.put(f"{EXCHANGES}/amq.topic", body))
        self.expect(401, self.http.put(f"{EXCHANGES}/amq.mine", body))
        transient = {"type": "headers", "durable": False}
        self.expect(400, self.http.put(f"{EXCHANGES}/amq.match", transient))
        self.expect(401, self.http.delete(f"{EXCHANGES}/amq.topic"))

    def test_exchange_is_redeclared_only_as_it_is(self):
        path, body = f"{EXCHANGES}/events", {"type": "topic", "arguments": {"a": 1}}
        self.expect(201, self.http.put(path, body))
        self.expect(204, self.http.put(path, {"type": "topic"}))
        self.channel().exchange.declare("events", "topic")
        self.assertIn("'type'", self.expect(400, self.http.put(path, {}))["reason"])
        self.assertEqual(self.expect(200, self.http.get(path))["arguments"], {"a": 1})
        self.expect(201, self.http.post(f"{BINDINGS}/e/events/e/amq.fanout"))
        incoming = self.expect(200, self.http.get(f"{EXCHANGES}/amq.fanout/bindings/destination"))
        self.assertEqual(self.http.get(f"{path}/bindings/source").json, incoming)
        self.assertEqual([one["properties_key"] for one in incoming], ["~"])
        self.expect(400, self.http.delete(f"{path}?if-unused=true"))
        self.expect(204, self.http.delete(path))
        self.expect(404, self.http.delete(path))

    def test_binding_is_found_by_its_location_and_its_properties_key(self):
        self.expect(201, self.http.put(f"{QUEUES}/bound"))
        source = f"{BINDINGS}/e/amq.topic/q"
        created = self.http.post(f"{source}/bound", {"routing_key": "a b/~c.#*_-é"})
        self.expect(201, created)
        self.assertEqual(
            created.headers["Location"], "bound/a%2Bb%252F%257Ec.%2523%252A_-%25C3%25A9"
        )
        binding = self.expect(200, self.http.get(f"{source}/{created.headers['Location']}"))
        listed = self.expect(200, self.http.get(f"{QUEUES}/bound/bindings"))
        self.assertEqual([one["source"] for one in listed], ["", "amq.topic"])
        self.assertEqual(listed[1], binding)
        path = f"{source}/bound/{segment(binding['properties_key'])}"
        self.expect(204, self.http.delete(path))
        self.expect(404, self.http.delete(path))
        self.expect(404, self.http.post(f"{source}/absent"))
        self.expect(404, self.http.post(f"{BINDINGS}/e/absent/q/bound"))
        self.expect(401, self.http.post(f"{BINDINGS}/e/amq.default/q/bound"))

    def test_header_bindings_differ_in_their_properties_keys(self):
        self.expect(201, self.http.put(f"{QUEUES}/matched"))
        path = f"{BINDINGS}/e/amq.headers/q/matched"
        for value in (1, 2):
            self.expect(201, self.http.post(path, {"arguments": {"k": value}}))
        first, second = self.expect(200, self.http.get(path))
        self.expect(204, self.http.delete(f"{path}/{segment(first['properties_key'])}"))
        self.assertEqual(self.http.get(path).json, [second])

    def test_ansible_removes_a_binding_without_encoding_its_key_again(self):
        self.expect(201, self.http.put(f"{QUEUES}/played"))
        path = f"{BINDINGS}/e/amq.topic/q/played"
        for key in ("#", "order.*", "a b/#"):
            self.expect(201, self.http.post(path, {"routing_key": key, "arguments": {"k": 1}}))
            (binding,) = self.expect(200, self.http.get(path))
            self.expect(204, self.http.delete(f"{path}/{binding['properties_key']}"))
            self.assertEqual(self.http.get(path).json, [])

    def test_policy_accepts_the_disconnected_timeout_and_remarks_on_it(self):
        path, key = "/api/policies/%2F/patient", "consumer-disconnected-timeout"
        self.expect(201, self.http.put(path, {"pattern": "^patient$", "definition": {key: 9000}}))
        self.addCleanup(self.http.delete, path)
        self.assertIn(key, self.expect(200, self.http.get(path))["remarks"][0])

    def test_default_check_of_haproxy_passes_without_a_login(self):
        self.assertEqual(self.http.anonymous().request("OPTIONS", "/").status, 200)

    def test_policy_keeps_the_meaning_and_the_text_of_its_pattern(self):
        self.expect(201, self.http.put(f"{QUEUES}/eu.short.1"))
        path = "/api/policies/%2F/short"
        policy = {"pattern": "short", "definition": {"max-length": 2, "ha-mode": "all"}}
        self.expect(201, self.http.put(path, policy))
        self.expect(204, self.http.put(path, policy))
        shown = self.expect(200, self.http.get(path))
        self.assertEqual({key: shown[key] for key in policy}, policy)
        self.assertIn("ha-mode", shown["remarks"][0])
        eventually("it applies", lambda: self.http.get(f"{QUEUES}/eu.short.1").json["policy"])
        queue = self.http.get(f"{QUEUES}/eu.short.1").json
        self.assertEqual(queue["effective_policy_definition"]["max-length"], 2)
        self.expect(400, self.http.put(path, {"pattern": "", "definition": {"max-lenght": 2}}))
        self.expect(400, self.http.put(path, {"pattern": "(", "definition": {"max-length": 2}}))
        self.expect(204, self.http.delete(path))
        self.expect(404, self.http.delete(path))

    def test_absent_features_list_nothing_and_refuse_writes(self):
        for path in ("global-parameters", "deprecated-features"):
            self.assertEqual(self.expect(200, self.http.get(f"/api/{path}")), [])
        refusal = self.expect(400, self.http.put("/api/parameters/other/%2F/s", {"value": {}}))
        self.assertIn("not supported", refusal["reason"])

    def test_every_described_route_without_parameters_answers(self):
        paths = self.expect(200, self.http.get("/api/openapi.json"))["paths"]
        plain = [p for p, methods in paths.items() if "get" in methods and "{" not in p]
        self.assertIn("/api/overview", plain)
        for path in set(plain) - {"/api/session"}:
            with self.subTest(path):
                self.expect(200, self.http.get(path))
