"""Links as RabbitMQ's definitions mean them: rights, virtual hosts, routing, streams and memory."""

import json
from typing import Any
from urllib.parse import urlsplit

from harness import Http, eventually
from harness.queue_setup import QueueTest
from harness.server import Server


def definition(**keys: Any) -> dict[str, Any]:
    keys = {"src_uri": "amqp://", "dest_uri": "amqp://", **keys}
    return {key.replace("_", "-"): value for key, value in keys.items()}


class LinkTest(QueueTest):
    def shovel(self, name: str, owner: str = "", **keys: Any) -> str:
        path = f"/api/parameters/shovel/%2F/{name}"
        self.addCleanup(self.http.delete, path)
        self.expect(201, self.http.put(path, {"value": definition(**keys), "owner": owner}))
        return path

    def link(self, name: str, state: str = "running") -> Any:
        def find() -> Any:
            links = self.expect(200, self.http.get("/api/bellwether/links"))
            return next((it for it in links if (it["name"], it["state"]) == (name, state)), None)

        return eventually(f"{name} is {state}", find)

    def send(self, exchange: str, key: str) -> None:
        message = {"routing_key": key, "payload": key, "payload_encoding": "string"}
        path = f"/api/exchanges/%2F/{exchange}/publish"
        self.expect(200, self.http.post(path, {**message, "properties": {}}))


class LinkBehavior(LinkTest):
    def test_between_exchanges_an_unroutable_message_is_dropped_and_counted(self) -> None:
        self.declare("wanted")
        self.http.post("/api/bindings/%2F/e/amq.direct/q/wanted", {"routing_key": "order"})
        self.shovel("x", src_exchange="amq.topic", src_exchange_key="#", dest_exchange="amq.direct")
        self.link("x")
        self.send("amq.topic", "debug")
        self.send("amq.topic", "order")
        self.wait_for("wanted", ["order"])
        eventually("it is counted", lambda: self.link("x")["unroutable"] == 1)

    def test_a_missing_exchange_blocks_and_a_new_definition_gets_the_backlog(self) -> None:
        def is_bound() -> bool:
            return bool(self.http.get("/api/exchanges/%2F/amq.fanout/bindings/source").json)

        path = self.shovel("again", src_exchange="amq.fanout", dest_exchange="missing")
        self.link("again")
        self.send("amq.fanout", "waiting")
        self.link("again", "blocked")
        self.expect(204, self.http.delete(path))
        eventually("its queue gets no more", lambda: not is_bound())
        self.declare("rescued")
        self.shovel("again", src_exchange="amq.fanout", dest_queue="rescued")
        self.wait_for("rescued", ["waiting"])

    def test_a_deleted_target_is_declared_again(self) -> None:
        self.shovel("gone", src_queue="gone", dest_queue="gone.out", reconnect_delay=0)
        self.link("gone")
        self.expect(204, self.http.delete("/api/queues/%2F/gone.out"))
        self.publish("gone", "kept")
        eventually("it has moved", lambda: self.link("gone")["forwarded"] == 1)
        self.wait_for("gone.out", ["kept"])

    def test_a_stream_can_be_copied_twice_under_one_name(self) -> None:
        self.declare("log", queue_type="stream")
        self.publish("log", "a", "b")
        part = {"src_consumer_args": {"x-stream-offset": "first"}, "src_delete_after": 2}
        path = "/api/parameters/shovel/%2F/copy"
        for copies in (1, 2):
            self.shovel("copy", src_queue="log", dest_queue="log.out", **part)
            eventually("it has finished", lambda: self.http.get(path).status == 404)
            self.wait_for("log.out", ["a", "b"] * copies)

    def test_a_stream_that_is_replaced_before_the_first_copy_is_read_whole(self) -> None:
        self.declare("new", queue_type="stream")
        keys = {"src_predeclared": True, "reconnect_delay": 1}
        self.shovel("new", src_queue="new", dest_queue="new.out", **keys)
        self.link("new")
        self.expect(204, self.http.delete("/api/queues/%2F/new"))
        eventually("it misses it", lambda: "no queue" in self.link("new", "down")["reason"])
        self.declare("new", queue_type="stream")
        self.publish("new", "first")
        self.wait_for("new.out", ["first"])

    def test_a_replaced_stream_is_read_whole_although_its_last_message_recurs(self) -> None:
        self.declare("nightly", queue_type="stream")
        keys = {"src_predeclared": True, "reconnect_delay": 1}
        self.shovel("nightly", src_queue="nightly", dest_queue="nightly.out", **keys)
        self.link("nightly")
        for body in ("old", "end"):
            self.publish("nightly", body)
        self.wait_for("nightly.out", ["old", "end"])
        self.expect(204, self.http.delete("/api/queues/%2F/nightly"))
        eventually("it misses it", lambda: "no queue" in self.link("nightly", "down")["reason"])
        self.declare("nightly", queue_type="stream")
        for body in ("new", "end"):
            self.publish("nightly", body)
        self.wait_for("nightly.out", ["old", "end", "new", "end"])

    def test_a_user_id_needs_an_administrator_or_an_impersonator(self) -> None:
        for tag in ("administrator", "impersonator", "policymaker"):
            self.cluster.add_user(tag, "snowdrop", tag)
            self.declare(tag)
            self.declare(f"{tag}.out")
            self.publish(tag, "signed", user_id="guest")
            self.shovel(tag, owner=tag, src_queue=tag, dest_queue=f"{tag}.out")
        self.wait_for("administrator.out", ["signed"])
        self.wait_for("impersonator.out", ["signed"])
        self.assertIn("user_id", self.link("policymaker", "blocked")["reason"])
        members = {"value": [{"upstream": "west", "trust-user-id": True}]}
        author = self.http.as_user("policymaker", "snowdrop")
        self.expect(401, author.put("/api/parameters/federation-upstream-set/%2F/set", members))

    def test_an_imported_link_runs_as_its_uris_user_or_only_in_its_virtual_host(self) -> None:
        self.cluster.add_user("importer", "snowdrop", "administrator", pattern=None)
        self.cluster.add_user("app", "snowdrop", pattern="named")
        remote = f"amqp://guest:guest@127.0.0.1:{urlsplit(self.cluster.broker(1).amqp_url).port}"
        ends = {
            "own": ("amqp:///shop", "amqp:///shop"),
            "named": ("amqp://app@/%2F", "amqp:///shop"),
            "forbidden": ("amqp://app@/%2F", "amqp:///shop"),
            "other": (remote, "amqp:///%2F"),
        }
        parameters = [
            {"component": "shovel", "vhost": "shop", "name": name}
            | {"value": definition(src_uri=src, src_queue=name, dest_uri=dest, dest_queue="out")}
            for name, (src, dest) in ends.items()
        ]
        importer = self.http.as_user("importer", "snowdrop")
        document = {"vhosts": [{"name": "shop"}], "parameters": parameters}
        report = self.expect(200, importer.post("/api/definitions?dry_run=true", document))
        self.assertEqual(str(report).count("it stays down"), 1)
        self.assertLess(importer.post("/api/definitions", document).status, 300)
        self.addCleanup(self.http.delete, "/api/vhosts/shop")
        self.expect(204, self.http.delete("/api/users/importer"))
        self.link("own")
        self.link("named")
        self.assertIn("ACCESS_REFUSED", self.link("forbidden", "down")["reason"])
        self.assertIn("no rights", self.link("other", "down")["reason"])
        self.publish("named", "moved")
        self.wait_for("named", [])
        self.expect(204, self.http.delete("/api/users/app"))
        eventually("it stops", lambda: "no user" in self.link("named", "down")["reason"])

    def test_an_upstream_reads_its_own_virtual_host_unless_0_1_3_stored_it(self) -> None:
        value = {"uri": "amqp://", "queue": "twin"}
        old = {"component": "federation-upstream", "name": "old", "value": value}
        backup = {"format": 11, "virtual_host": "site", "parameters": [old], "bindings": []}
        file = self.cluster.path / "old.json"
        file.write_text(json.dumps(backup | {"exchanges": {}, "queues": {}, "settings": {}}))
        self.expect(201, self.http.put("/api/vhosts/site"))
        self.addCleanup(self.http.delete, "/api/vhosts/site")
        self.cluster.cli("restore", str(file), "--vhost=site")
        flags = {"durable": False, "auto_delete": True}
        self.expect(201, self.http.put("/api/queues/site/cache", flags))
        for name, status in (("old", 204), ("recent", 201)):
            path = f"/api/parameters/federation-upstream/site/{name}"
            self.expect(status, self.http.put(path, {"value": value | {"max-hops": 2}}))
        self.cluster.cli("link", "federate", "all", "cache", "--apply-to=queues", "--vhost=site")
        for name, host in (("old", "%2F"), ("recent", "site")):
            self.assertEqual(self.link(name)["source"]["uri"], f"amqp:///{host}")
            twin = self.expect(200, self.http.get(f"/api/queues/{host}/twin"))
            self.assertEqual({key: twin[key] for key in flags}, flags)


class LinkMemory(LinkTest):
    @classmethod
    def setUpClass(cls) -> None:
        flags = ["--memory-limit=96MiB", "--default-user=guest", "--default-password=guest"]
        server = cls.enterClassContext(Server(*flags))
        cls.http = Http(f"http://{server.addresses['http']}")

    def test_blocked_links_block_no_publisher_and_all_continue(self) -> None:
        names = [f"large{number}" for number in range(12)]
        for name in names:
            self.declare(name)
            self.declare(f"{name}.out", max_length=1, overflow="reject-publish")
            self.publish(f"{name}.out", "fills it")
            self.publish(name, "x" * 8_000_000)
        for name in names:
            self.shovel(name, src_queue=name, dest_queue=f"{name}.out")
        for name in names:
            self.link(name, "blocked")
        self.declare("unrelated")
        self.publish("unrelated", "confirmed")
        for name in names:
            self.expect(204, self.http.delete(f"/api/queues/%2F/{name}.out/contents"))
        for name in names:
            eventually(f"{name} has moved", lambda name=name: self.link(name)["forwarded"] == 1)
