"""Every page that the brokers select equals the same part of the whole list."""

from amqpstorm import UriConnection
from harness import ClusterTest, eventually

# More than a broker examines for one request.
BINDINGS = 2100


class PagingTest(ClusterTest):
    def get(self, path):
        return self.expect(200, self.http.get(f"/api/{path}"))

    def channel(self, broker_id):
        connection = UriConnection(self.cluster.broker(broker_id).amqp_url)
        self.addCleanup(connection.close)
        return connection.channel()

    def check_pages(self, path, size, name):
        total = len(self.get(path))
        for options in ("", "&sort=name", "&sort=name&sort_reverse=true", f"&name={name}"):
            with self.subTest(path=path, options=options):
                whole = self.get(path + options)
                self.assertTrue(whole)
                for number, at in enumerate(range(0, len(whole), size), 1):
                    page = self.get(f"{path}{options}&page={number}&page_size={size}")
                    self.assertEqual(page["items"], whole[at : at + size])
                    self.assertEqual(page["total_count"], total)
                    self.assertEqual(page["filtered_count"], len(whole))


class Topology(PagingTest):
    def test_topology_is_paged_across_runs_and_virtual_hosts(self):
        self.expect(201, self.http.put("/api/vhosts/other"))
        names = [f"n{number:02}" for number in range(20)]
        bound = [(names[n % 3], names[n % 20], f"key{n}") for n in range(BINDINGS)]
        fields = ("source", "destination", "routing_key")
        rows = [dict(zip(fields, one, strict=True), destination_type="queue") for one in bound]
        imports = [("other", rows[at : at + 150]) for at in range(0, BINDINGS, 150)]
        for host, bindings in [("%2F", rows[:5]), *imports]:
            definitions = {
                "queues": [{"name": name} for name in names],
                "exchanges": [{"name": name, "type": "direct"} for name in names[:3]],
                "bindings": bindings,
            }
            self.expect(204, self.http.post(f"/api/definitions/{host}", definitions))

        def listed(path):
            return [tuple(one[field] for field in fields) for one in self.get(path)]

        expected = sorted(bound + [("", name, name) for name in names])
        self.assertEqual(listed("bindings/other"), expected)
        for path, column in (
            ("exchanges/other/n01/bindings/source", 0),
            ("queues/other/n01/bindings", 1),
        ):
            self.assertEqual(listed(path), [one for one in expected if one[column] == "n01"])
        self.assertEqual(len(self.get("definitions/other")["bindings"]), BINDINGS)
        self.check_pages("bindings?", 450, "KEY1")
        self.check_pages("exchanges?columns=name,vhost,type", 6, "n0")
        self.check_pages("queues?columns=name,vhost", 7, "n1")
        self.expect(400, self.http.get("/api/bindings?name=(&use_regex=true"))


class Clients(PagingTest):
    brokers = 3

    def test_clients_are_paged_across_brokers(self):
        channels = [self.channel(1 + number % 3) for number in range(9)]
        for queue in ("shared", "aside"):
            channels[0].queue.declare(queue)
            for channel in channels:
                channel.basic.consume(print, queue, consumer_tag=queue)
        channels[0].basic.cancel("shared")
        self.check_pages("connections?columns=name,consumers", 2, "guest")
        self.check_pages("channels?columns=name,consumer_count", 2, "guest")

        queue = "queues/%2F/shared"
        eventually("the cancel has arrived", lambda: self.get(queue)["consumers"] == 8)
        consumers = self.get(queue)["consumer_details"]
        self.assertEqual([one["consumer_tag"] for one in consumers], ["shared"] * 8)
        for limit in (0, 2, 20):
            limited = self.get(f"{queue}?consumers_limit={limit}")
            self.assertEqual(limited["consumer_details"], consumers[:limit])
        self.assertEqual(self.get(f"{queue}?columns=consumers"), {"consumers": 8})
        self.assertEqual(self.get("queues?page=1&name=shared")["items"][0]["consumers"], 8)
