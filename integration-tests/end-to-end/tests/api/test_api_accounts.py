"""Users, virtual hosts and permissions over HTTP, and what each tag may do."""

from amqpstorm import UriConnection
from harness import ClusterTest, eventually

PASSWORD = "correct horse"
# The example of RabbitMQ's documentation: the salted SHA-256 of "test12".
HASH = "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR"


class Accounts(ClusterTest):
    def user(self, name, tags, vhost="%2F", configure=".*", write=".*", read=".*"):
        body = {"password": PASSWORD, "tags": tags}
        self.expect(201, self.http.put(f"/api/users/{name}", body))
        if vhost:
            body = {"configure": configure, "write": write, "read": read}
            self.expect(201, self.http.put(f"/api/permissions/{vhost}/{name}", body))
        return self.http.as_user(name, PASSWORD)

    def test_user_keeps_its_hash_until_the_password_changes(self):
        path = "/api/users/hashed"
        self.expect(201, self.http.put(path, {"password_hash": HASH, "tags": "monitoring"}))
        self.expect(204, self.http.put(path, {"tags": ["management"]}))
        self.assertEqual(self.expect(200, self.http.get(path))["password_hash"], HASH)
        hashed = self.http.as_user("hashed", "test12")
        self.assertEqual(self.expect(200, hashed.get("/api/whoami"))["tags"], ["management"])
        self.expect(204, self.http.put(path, {"password": PASSWORD}))
        self.expect(401, hashed.get("/api/whoami"))
        self.expect(204, self.http.post("/api/users/bulk-delete", {"users": ["hashed", "absent"]}))
        self.expect(404, self.http.delete(path))

    def test_a_user_with_scram_keys_is_copied_under_rabbitmqs_algorithm(self):
        self.user("original", "management")
        shown = self.expect(200, self.http.get("/api/users/original"))
        self.assertEqual(shown["hashing_algorithm"], "rabbit_password_hashing_sha256")
        self.expect(201, self.http.put("/api/users/twin", {**shown, "name": "twin"}))
        self.expect(200, self.http.as_user("twin", PASSWORD).get("/api/whoami"))

    def test_permissions_keep_the_meaning_of_their_patterns(self):
        app = self.user("app", "management", configure="^app", write="amq", read="")
        path = "/api/permissions/%2F/app"
        expected = {"user": "app", "vhost": "/", "configure": "^app", "write": "amq", "read": ""}
        self.assertEqual(self.expect(200, self.http.get(path)), expected)
        self.expect(201, app.put("/api/queues/%2F/app.jobs"))
        self.expect(401, app.put("/api/queues/%2F/other.app"))
        message = {"routing_key": "app.jobs", "payload": "x"}
        for exchange, routed in (("amq.default", True), ("amq.direct", False)):
            published = app.post(f"/api/exchanges/%2F/{exchange}/publish", message)
            self.assertEqual(self.expect(200, published), {"routed": routed})
        for ackmode in ("ack_requeue_true", "ack_requeue_false"):
            body = {"count": 1, "ackmode": ackmode}
            self.expect(401, app.post("/api/queues/%2F/app.jobs/get", body))
        self.expect(401, app.delete("/api/queues/%2F/app.jobs/contents"))
        self.expect(400, self.http.put("/api/permissions/absent/app", expected))
        self.expect(400, self.http.put("/api/permissions/%2F/absent", expected))
        self.expect(204, self.http.delete(path))
        self.expect(404, self.http.delete(path))
        self.expect(401, app.get("/api/queues/%2F"))
        for listing in ("queues", "exchanges", "vhosts", "connections"):
            self.assertEqual(self.expect(200, app.get(f"/api/{listing}")), [])

    def test_administrator_gets_permissions_in_a_virtual_host_that_it_adds(self):
        root = self.user("root", "administrator", vhost=None)
        self.expect(201, root.put("/api/vhosts/shop", {"description": "Orders", "tags": "a,b"}))
        self.expect(204, root.put("/api/vhosts/shop"))
        shown = self.expect(200, root.get("/api/vhosts/shop"))
        self.assertEqual((shown["description"], shown["tags"]), ("Orders", ["a", "b"]))
        self.expect(201, root.put("/api/queues/shop/orders"))
        self.expect(204, root.delete("/api/vhosts/shop"))
        self.expect(404, root.delete("/api/vhosts/shop"))
        self.expect(404, root.get("/api/queues/shop"))
        self.expect(201, root.put("/api/vhosts/shop"))
        self.expect(201, root.put("/api/queues/shop/orders"))

    def test_each_tag_allows_what_it_does_in_rabbitmq(self):
        for vhost in ("own", "foreign"):
            self.expect(201, self.http.put(f"/api/vhosts/{vhost}"))
        policy = {"pattern": "x", "definition": {"max-length": 1}}
        requests = {
            ("GET", "overview"): "management policymaker monitoring administrator",
            ("GET", "exchanges/own"): "management policymaker monitoring administrator",
            ("GET", "policies/own"): "management policymaker monitoring administrator",
            ("PUT", "policies/own/p"): "policymaker administrator",
            ("PUT", "policies/foreign/p"): "administrator",
            ("GET", "queues/foreign"): "monitoring administrator",
            ("PUT", "queues/foreign/q"): "",
            ("GET", "nodes"): "monitoring administrator",
            ("GET", "users"): "administrator",
            ("GET", "auth/hash_password/x"): "administrator",
            ("GET", "permissions"): "administrator",
            ("PUT", "vhosts/new"): "administrator",
        }
        for tag in ("other", "management", "policymaker", "monitoring", "administrator"):
            http = self.user(tag, tag, "own")
            for (method, path), allowed in requests.items():
                with self.subTest(tag=tag, method=method, path=path):
                    response = http.request(
                        method, f"/api/{path}", policy if method == "PUT" else None
                    )
                    expected = (200, 201, 204) if tag in allowed.split() else (401,)
                    self.assertIn(response.status, expected, response.body)

    def test_user_without_a_virtual_host_gets_an_empty_overview(self):
        http = self.user("newcomer", "management", vhost=None)
        own, full = (self.expect(200, one.get("/api/overview")) for one in (http, self.http))
        self.assertEqual(set(own["object_totals"].values()), {0})
        self.assertEqual(own["product_version"], full["product_version"])
        name = self.expect(200, http.get("/api/cluster-name"))["name"]
        self.assertEqual(name, full["cluster_name"])

    def test_hashed_password_logs_in(self):
        hashed = self.expect(200, self.http.get("/api/auth/hash_password/a%2Fb%20c"))["ok"]
        body = {"password_hash": hashed, "tags": "management"}
        self.expect(201, self.http.put("/api/users/prehashed", body))
        self.expect(200, self.http.as_user("prehashed", "a/b c").get("/api/whoami"))

    def test_management_user_sees_and_closes_only_its_own_connections(self):
        viewer, url = self.user("viewer", "management"), self.cluster.broker(1).amqp_url
        own_url = url.replace("guest:guest", f"viewer:{PASSWORD.replace(' ', '%20')}")
        with UriConnection(url) as foreign, UriConnection(own_url) as own:
            shown = eventually("it shows", lambda: viewer.get("/api/connections").json)
            self.assertEqual([one["user"] for one in shown], ["viewer"])
            self.expect(401, viewer.delete("/api/connections/username/guest"))
            self.expect(204, viewer.delete("/api/connections/username/viewer"))
            eventually("it is closed", lambda: own.exceptions)
            self.assertTrue(foreign.is_open)
