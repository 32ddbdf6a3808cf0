"""Counts, paging, clients and health checks over HTTP, including the fields that KEDA reads."""

from urllib.parse import urlsplit

from amqpstorm import AMQPConnectionError, UriConnection
from harness import ClusterTest, eventually, segment

QUEUES = "/api/queues/%2F"
KEDA_LIST = f"{QUEUES}?page=1&use_regex=true&pagination=false&page_size=100&name="


def publish(http, queue, count):
    for _ in range(count):
        body = {"routing_key": queue, "payload": "x"}
        assert http.post("/api/exchanges/%2F/amq.default/publish", body).json == {"routed": True}


class Statistics(ClusterTest):
    brokers = 3

    def connect(self):
        connection = UriConnection(self.cluster.broker(2).amqp_url)
        self.addCleanup(connection.close)
        return connection

    def test_keda_reads_lengths_and_rates_from_every_broker(self):
        self.expect(201, self.http.put(f"{QUEUES}/scaled"))
        publish(self.http, "scaled", 5)
        channel = self.connect().channel()
        self.assertIsNotNone(channel.basic.get("scaled"))
        expected = {"messages": 5, "messages_ready": 4, "messages_unacknowledged": 1}
        for broker in self.cluster.brokers:
            queue = self.expect(200, broker.http.get(f"{QUEUES}/scaled"))
            self.assertEqual({name: queue[name] for name in expected}, expected)

        def listed():
            page = self.http.get(f"{KEDA_LIST}%5Escal").json
            return page.get("page_count") == 1 and expected.items() <= page["items"][0].items()

        def has_rates():
            publish(self.http, "scaled", 1)
            channel.basic.get("scaled", no_ack=True)
            stats = self.http.get(f"{QUEUES}/scaled").json["message_stats"]
            return stats["publish_details"]["rate"] > 0 and stats["deliver_get_details"]["rate"] > 0

        eventually("the list has the lengths", listed)
        eventually("the rates show", has_rates)

    def test_keda_lists_new_queues_by_a_pattern_with_a_look_around(self):
        channel = self.connect().channel()
        channel.queue.declare("job.dlq", durable=True)
        for count, broker in enumerate(self.cluster.brokers * 3, 1):
            channel.queue.declare(f"job.{count}", durable=True)
            page = self.expect(200, broker.http.get(KEDA_LIST + segment("^job.(?!dlq)")))
            self.assertEqual([row["messages"] for row in page["items"]], [0] * count)

    def test_single_active_consumer_is_reported_as_one(self):
        channel = self.connect().channel()
        channel.queue.declare("turns", durable=True, arguments={"x-single-active-consumer": True})
        for tag in ("first", "second"):
            channel.basic.consume(print, "turns", consumer_tag=tag)

        def reported():
            rows = self.http.get("/api/consumers?name=turns").json
            statuses = {row["consumer_tag"]: row["activity_status"] for row in rows}
            return statuses == {"first": "single_active", "second": "waiting"}

        eventually("the consumers have their statuses", reported)
        queue = self.expect(200, self.http.get(f"{QUEUES}/turns"))
        self.assertEqual(queue["single_active_consumer_tag"], "first")

    def test_a_listed_queue_has_its_memory_and_the_rates_of_its_lengths(self):
        self.expect(201, self.http.put(f"{QUEUES}/growing"))

        def growing():
            publish(self.http, "growing", 1)
            rows = self.http.get(f"{KEDA_LIST}%5Egrowing").json.get("items", [])
            return next((row for row in rows if row["messages_details"]["rate"] > 0), None)

        row = eventually("the queue grows", growing)
        self.assertEqual(row["messages_ready_details"], row["messages_details"])
        self.assertEqual(row["messages_unacknowledged_details"], {"rate": 0})
        self.assertGreater(row["memory"], 0)

    def test_rates_show_who_publishes_to_which_exchange(self):
        channel, idle = self.connect().channel(), self.connect().channel()
        channel.exchange.declare("metered", "fanout")
        for queue in ("metered-a", "metered-b"):
            channel.queue.declare(queue)
            channel.queue.bind(queue, "metered")
        channel.confirm_deliveries()
        for _ in range(3):
            channel.basic.publish("x", "", "metered")
        self.assertIsNotNone(idle.basic.get("metered-a"))
        busiest = "sort=message_stats.publish_details.rate&sort_reverse=true"

        def totals(kind):
            rows = [one["message_stats"] for one in self.http.get(f"/api/{kind}").json]
            return {(stats["publish"], stats["deliver_get"]) for stats in rows}

        def exchange():
            return self.http.get("/api/exchanges/%2F/metered").json["message_stats"]

        def has_rates():
            channel.basic.publish("x", "", "metered")
            paths = [f"/api/{kind}?{busiest}" for kind in ("connections", "channels")]
            first = [self.http.get(path).json[0]["message_stats"] for path in paths]
            rates = [stats["publish_details"]["rate"] for stats in first]
            return min(*rates, exchange()["publish_in_details"]["rate"]) > 0

        for kind in ("connections", "channels"):
            self.assertLessEqual({(3, 0), (0, 1)}, totals(kind))
        eventually("the exchange has counted", lambda: exchange()["publish_in"] == 3)
        self.assertEqual(exchange()["publish_out"], 6)
        eventually("the publisher comes first", has_rates)

    def test_queues_are_filtered_sorted_and_paged(self):
        for name, count in (("page-a", 2), ("page-b", 3), ("page-c", 1)):
            self.expect(201, self.http.put(f"{QUEUES}/{name}", {"durable": name == "page-a"}))
            publish(self.http, name, count)
        query = f"{QUEUES}?name=PAGE-&page_size=2&columns=name,messages"
        expected = [{"name": "page-b", "messages": 3}, {"name": "page-a", "messages": 2}]
        longest = f"{query}&page=1&sort=messages&sort_reverse=true"
        eventually("it is sorted", lambda: self.http.get(longest).json["items"] == expected)
        page = self.expect(200, self.http.get(f"{query}&page=2&sort=durable"))
        self.assertEqual(page["items"], [{"name": "page-a", "messages": 2}])
        self.assertEqual((page["filtered_count"], page["page_count"]), (3, 2))
        for bad in ("page=3", "page=0", "page=1&use_regex=true&name=("):
            self.expect(400, self.http.get(f"{query}&{bad}"))
        queue = self.expect(200, self.http.get(f"{QUEUES}/page-a?disable_stats=true"))
        self.assertFalse({"messages", "message_stats"} & set(queue))

    def test_samples_are_newest_first(self):
        self.expect(201, self.http.put(f"{QUEUES}/sampled"))
        publish(self.http, "sampled", 2)

        def samples():
            queue = self.http.get(f"{QUEUES}/sampled?lengths_age=60&lengths_incr=5").json
            found = queue["messages_details"]["samples"]
            return len(found) > 1 and found

        newest, previous, *_ = eventually("there are two samples", samples)
        self.assertEqual(newest["sample"], 2)
        self.assertGreater(newest["timestamp"], previous["timestamp"])

    def test_consumer_leads_to_its_channel_and_connection_which_can_be_closed(self):
        self.expect(201, self.http.put(f"{QUEUES}/consumed"))
        connection = self.connect()
        channel = connection.channel()
        channel.basic.qos(7)
        channel.basic.consume(print, "consumed", consumer_tag="worker")
        (consumer,) = eventually(
            "it shows", lambda: self.http.get(f"{QUEUES}/consumed").json["consumer_details"]
        )
        self.assertEqual((consumer["consumer_tag"], consumer["prefetch_count"]), ("worker", 7))
        details = consumer["channel_details"]
        shown = self.expect(200, self.http.get(f"/api/channels/{segment(details['name'])}"))
        self.assertEqual((shown["consumer_count"], shown["node"]), (1, "bellwether@2"))
        path = f"/api/connections/{segment(details['connection_name'])}"
        self.assertEqual(self.expect(200, self.http.get(path))["protocol"], "AMQP 0-9-1")
        self.assertEqual(len(self.expect(200, self.http.get(f"{path}/channels"))), 1)
        self.expect(204, self.http.with_headers({"X-Reason": "maintenance"}).delete(path))
        eventually("the client knows", lambda: connection.exceptions)
        with self.assertRaisesRegex(AMQPConnectionError, "maintenance"):
            connection.check_for_errors()
        eventually("it is gone", lambda: self.http.get(path).status == 404)

    def test_health_checks_follow_the_brokers_state(self):
        checks, port = "/api/health/checks", urlsplit(self.http.url).port
        for check in ("alarms", "is-in-service", f"port-listener/{port}", "protocol-listener/amqp"):
            self.assertEqual(self.expect(200, self.http.get(f"{checks}/{check}")), {"status": "ok"})
        failed = self.expect(503, self.http.get(f"{checks}/protocol-listener/mqtt,stream,xmpp"))
        self.assertEqual((failed["status"], failed["missing"]), ("failed", ["xmpp"]))
        self.expect(503, self.http.get(f"{checks}/port-listener/1"))
        self.expect(400, self.http.get(f"{checks}/certificate-expiration/1/ages"))


class GroupSize(ClusterTest):
    brokers = 3

    def test_group_size_above_the_brokers_is_no_issue_in_the_status(self):
        arguments = {"x-queue-type": "quorum", "x-quorum-initial-group-size": 5}
        self.expect(201, self.http.put(f"{QUEUES}/five", {"durable": True, "arguments": arguments}))
        eventually("it runs", lambda: self.http.get(f"{QUEUES}/five").json["health"] == "running")
        self.assertNotIn("five", self.cluster.cli("cluster", "status"))


class SilentBroker(ClusterTest):
    brokers = 3

    def test_unknown_length_is_never_zero(self):
        path, body = f"{QUEUES}/single", {"arguments": {"x-quorum-initial-group-size": 1}}
        self.expect(201, self.http.put(path, body))
        publish(self.http, "single", 3)
        node = self.http.get(path).json["node"]
        leader = self.cluster.broker(int(node.split("@")[1]))
        critical = self.expect(503, leader.http.get("/api/health/checks/node-is-quorum-critical"))
        self.assertEqual([queue["name"] for queue in critical["queues"]], ["single"])
        http = self.cluster.broker(leader.id % 3 + 1).http

        self.freeze(leader)
        self.expect(503, http.get(path))
        self.assertNotIn("messages", self.expect(200, http.get(f"{path}?allow_unknown=true")))
        eventually("the list knows", lambda: "messages" not in http.get(QUEUES).json[0])
        self.expect(503, http.get(f"{KEDA_LIST}single"))
        self.assertEqual(http.get("/api/overview").json["queue_totals"], {"queues_unknown": 1})
        shown = self.expect(200, http.get(f"/api/nodes/{node}"))
        self.assertEqual((shown["running"], shown.get("mem_used")), (False, None))
