"""The image in place of RabbitMQ's, as docs/start/docker.md describes it."""

import base64
import hashlib
import http.client
import json
import os
import re
import signal
import socket
import subprocess
import tempfile
import unittest
from contextlib import closing
from pathlib import Path

import pika
from container import REMOTE, REPOSITORY, Container, call, command_of, set_up_network

APP = {"RABBITMQ_DEFAULT_USER": "app", "RABBITMQ_DEFAULT_PASS": "pencil"}
CONF = "/etc/rabbitmq/rabbitmq.conf"
HAS_IPV6 = Path("/proc/net/if_inet6").exists()
ANY = "[::]" if HAS_IPV6 else "0.0.0.0"
CHECKS = [
    "rabbitmq-diagnostics -q ping",
    "rabbitmq-diagnostics check_running",
    "rabbitmqctl status",
    "rabbitmq-diagnostics check_port_connectivity",
    "rabbitmq-diagnostics -q check_local_alarms",
]

setUpModule = set_up_network


def connect(user="app", password="pencil", vhost="/", port=5672):
    login = pika.PlainCredentials(user, password)
    return pika.BlockingConnection(pika.ConnectionParameters(REMOTE, port, vhost, login))


def get(path, login="app:pencil", port=15672):
    headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"}
    with closing(http.client.HTTPConnection(REMOTE, port, timeout=60)) as connection:
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        return response.status, json.load(response)


def publish(**login):
    with connect(**login) as connection:
        channel = connection.channel()
        channel.queue_declare("orders", durable=True)
        channel.confirm_delivery()
        channel.basic_publish("", "orders", b"order")


def receive(**login):
    with connect(**login) as connection:
        return connection.channel().basic_get("orders", auto_ack=True)[2]


class ImageTest(unittest.TestCase):
    def setUp(self):
        self.directory = Path(tempfile.mkdtemp())
        self.addCleanup(self.directory.rmdir)
        call("mount", "-t", "tmpfs", "-o", "size=4g", "tmpfs", self.directory)
        self.addCleanup(call, "umount", "--lazy", self.directory)
        self.volume = self.directory / "volume"

    def container(self, volume_at=None, **variables):
        container = Container(Path(tempfile.mkdtemp(dir=self.directory)), variables)
        self.addCleanup(container.kill)
        if volume_at:
            container.mount(self.volume, volume_at)
        return container

    def assert_exit(self, result, code, text=""):
        self.assertEqual(result.returncode, code, result.stderr)
        self.assertIn(text, result.stderr if code else result.stdout)

    def assert_round_trip(self, **login):
        publish(**login)
        self.assertEqual(receive(**login), b"order")


class FirstUser(ImageTest):
    def test_variables_create_the_user_and_the_vhost_at_the_first_start_only(self):
        broker = self.container(**APP, RABBITMQ_DEFAULT_VHOST="shop")
        broker.start()
        self.assert_round_trip(vhost="shop")
        self.assertEqual(get("/api/whoami")[1]["tags"], ["administrator"])
        self.assertNotIn("pencil", broker.log())
        self.assertEqual(broker.path("/var/lib/bellwether/data").stat().st_uid, 10001)
        self.assertEqual(broker.stop(), 0)
        broker.variables["RABBITMQ_DEFAULT_PASS"] = "changed"
        broker.start("rabbitmq-server")
        self.assertEqual([get("/api/whoami")[0], get("/api/whoami", "app:changed")[0]], [200, 401])

    def test_passwords_come_from_files_and_own_names_win(self):
        for variables in [
            {"RABBITMQ_DEFAULT_USER_FILE": "/run/user", "RABBITMQ_DEFAULT_PASS_FILE": "/run/pass"},
            {"BELLWETHER_DEFAULT_USER": "ops", "BELLWETHER_DEFAULT_PASSWORD_FILE": "/run/pass"}
            | APP,
        ]:
            broker = self.container(**variables)
            broker.write("/run/user", "ops\n")
            broker.write("/run/pass", "from a file\n")
            broker.start()
            self.assert_round_trip(user="ops", password="from a file")
            self.assertEqual(get("/api/whoami")[0], 401)
            broker.kill()

    def test_the_native_port_needs_a_login(self):
        broker = self.container(**APP)
        broker.start()
        self.assert_exit(broker.execute("bellwether", "queue", "list"), 1, "log in with --user")
        publish()
        broker.variables |= {"BELLWETHER_USER": "app", "BELLWETHER_PASSWORD": "pencil"}
        self.assert_exit(broker.execute("bellwether", "queue", "list"), 0, "orders")
        self.assert_exit(broker.run("get", "orders", "--connect", f"{REMOTE}:7400"), 0, "order")

    def test_a_remote_guest_is_refused_with_the_remedy(self):
        broker, remedy = self.container(**APP), "RABBITMQ_DEFAULT_USER=guest at the image's"
        broker.start()
        with self.assertRaisesRegex(pika.exceptions.AMQPError, "DEFAULT_USER=guest.*first start"):
            connect("guest", "guest")
        broker.wait_for(remedy)
        status, body = get("/api/whoami", "guest:guest")
        self.assertEqual(status, 401)
        self.assertIn(remedy, body["reason"])

    def test_a_remote_guest_logs_in_if_the_variables_name_it(self):
        self.container(RABBITMQ_DEFAULT_USER="guest", RABBITMQ_DEFAULT_PASS="guest").start()
        self.assert_round_trip(user="guest", password="guest")
        self.assertEqual(get("/api/whoami", "guest:guest")[0], 200)

    def test_a_named_guest_stays_remote_when_the_definitions_hold_it_too(self):
        broker = self.container(RABBITMQ_DEFAULT_USER="guest")
        digest = base64.b64encode(b"salt" + hashlib.sha256(b"saltguest").digest()).decode()
        user = {"name": "guest", "password_hash": digest, "tags": ["administrator"]}
        user["hashing_algorithm"] = "rabbit_password_hashing_sha256"
        broker.write("/definitions.json", json.dumps({"users": [user]}))
        broker.write(CONF, "load_definitions = /definitions.json")
        broker.start()
        self.assert_round_trip(user="guest", password="guest")

    def test_without_a_user_the_log_says_how_to_create_one(self):
        broker = self.container(RABBITMQ_DEFAULT_VHOST="shop")
        broker.start(until="BELLWETHER_DEFAULT_PASSWORD")
        self.assertIn("ignoring RABBITMQ_DEFAULT_VHOST", broker.log())


class Commands(ImageTest):
    def test_other_programs_run_and_can_start_the_broker(self):
        broker = self.container(**APP)
        self.assert_exit(broker.run("sh", "-c", "exit 7"), 7)
        self.assert_exit(broker.run("serv"), 2, "cannot run serv")
        self.assert_exit(broker.run("--version"), 0, "bellwether")
        for command in [
            ["sh", "-c", "true && exec docker-entrypoint.sh rabbitmq-server"],
            ["bellwether", "serve"],
        ]:
            broker.start(*command)
            self.assert_round_trip()
            self.assertEqual(broker.stop(), 0)


@unittest.skipUnless(HAS_IPV6, "the kernel has no IPv6")
class Ports(ImageTest):
    def test_ports_serve_both_address_families_and_the_metrics_are_on_15692(self):
        broker = self.container(**APP, BELLWETHER_USER="app", BELLWETHER_PASSWORD="pencil")
        broker.write("/etc/rabbitmq/enabled_plugins", "[rabbitmq_mqtt].")
        broker.start()
        for host in [REMOTE, "::1"]:
            for port in [1883, 5672, 7400, 7420, 15672]:
                socket.create_connection((host, port)).close()
            with closing(http.client.HTTPConnection(host, 15692, timeout=60)) as connection:
                connection.request("GET", "/metrics")
                self.assertIn(b"bellwether_disk_free_bytes", connection.getresponse().read())
        # An IPv4 client of a dual-stack port must still be known as local or remote.
        add = "echo pencil | bellwether user add local --tag monitoring"
        self.assert_exit(broker.run("sh", "-c", f"{add} && bellwether user loopback local on"), 0)
        broker.variables["BELLWETHER_USER"] = "local"
        for host, code in [("127.0.0.1", 0), ("[::1]", 0), (REMOTE, 1)]:
            listed = broker.run("queue", "list", "--send-password", f"--connect={host}:7400")
            self.assert_exit(listed, code)

    def test_a_taken_port_15692_does_not_stop_the_start(self):
        with socket.create_server(("127.0.0.1", 15692)):
            broker = self.container(**APP)
            broker.start()
        self.assertIn("not opening port 15692", broker.log())

    def test_ipv4_works_where_ipv6_is_off_or_separate(self):
        # These settings belong to the test's own network namespace.
        for name in ["conf/all/disable_ipv6", "bindv6only"]:
            setting = Path("/proc/sys/net/ipv6", name)
            setting.write_text("1")
            self.addCleanup(setting.write_text, "0")
            broker = self.container(**APP)
            broker.start()
            self.assert_round_trip()
            self.assert_exit(broker.execute("rabbitmqctl", "status"), 0)
            broker.kill()


class Checks(ImageTest):
    def test_await_startup_waits_for_the_broker(self):
        broker = self.container(**APP)
        self.assert_exit(broker.run("rabbitmqctl", "await_startup", "-t", "1"), 69, "not ready")
        script = "rabbitmqctl await_startup & exec rabbitmq-server"
        broker.start("sh", "-c", script, until="is running and ready")

    def test_a_full_disk_is_a_local_alarm_of_a_running_broker(self):
        broker = self.container(**APP, BELLWETHER_DISK_FREE_MIN="1TiB")
        broker.start()
        until = "while rabbitmq-diagnostics check_local_alarms; do sleep 0.1; done 2>&1"
        self.assert_exit(broker.run("sh", "-c", until), 0, "disk alarm")
        self.assert_exit(broker.execute("rabbitmq-diagnostics", "check_running"), 0)

    def test_checks_pass_only_while_the_broker_answers(self):
        broker = self.container(**APP)
        broker.start()
        for check in [*map(str.split, CHECKS), command_of("HEALTHCHECK")]:
            self.assert_exit(broker.execute(*check), 0)
        self.assert_exit(broker.execute("rabbitmqctl", "-n", "rabbit@other", "status"), 64, "-n")
        broker.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, broker.process.pid, os.WSTOPPED)
        self.assert_exit(broker.execute("rabbitmqctl", "status", "-t", "1"), 69, "timed out")
        broker.kill()
        for check in CHECKS:
            self.assert_exit(broker.execute(*check.split()), 69, "not ready")

    def test_other_commands_fail_and_name_an_equivalent_that_exists(self):
        broker = self.container()
        self.assert_exit(broker.execute("rabbitmq-plugins", "enable", "x"), 64, "no plugins")
        script = (REPOSITORY / "deploy/rabbitmq-checks.sh").read_text()
        equivalents = re.findall(r'(\w+)\) echo "(.*)"', script)
        self.assertIn(("add_user", "user add"), equivalents)
        for theirs, ours in equivalents:
            refused = broker.execute("rabbitmqctl", "-p", "shop", theirs, "name")
            self.assert_exit(refused, 64, f"bellwether {ours}")
            self.assert_exit(broker.execute("bellwether", *ours.split(), "--help"), 0)


class Volumes(ImageTest):
    def test_a_new_container_finds_the_messages_on_each_kind_of_volume(self):
        for inside in ["/var/lib/bellwether", "/var/lib/rabbitmq", "/var/lib/rabbitmq/mnesia"]:
            self.volume = self.directory / Path(inside).name
            first, second = self.container(inside, **APP), self.container(inside, **APP)
            first.start()
            publish()
            first.kill()
            second.start()
            self.assertEqual(receive(), b"order", inside)
            self.assertNotIn("migrate", second.log())
            second.kill()

    def test_the_files_of_rabbitmq_stay_untouched(self):
        node = self.volume / "mnesia/rabbit@host"
        node.mkdir(parents=True)
        (node / "schema.DAT").write_text("schema")
        call("chmod", "-R", "a+rwX", self.volume)

        def state():
            paths = [node.parent, *node.parent.rglob("*")]
            return {path: path.stat().st_ctime_ns for path in paths}

        before = state()
        broker = self.container("/var/lib/rabbitmq", **APP)
        broker.start()
        self.assert_round_trip()
        self.assertEqual(broker.stop(), 0)
        self.assertIn("`bellwether migrate`", broker.log())
        self.assertEqual(sorted(os.listdir(self.volume)), ["bellwether", "mnesia"])
        self.assertEqual(state(), before)

    def test_a_volume_of_another_user_needs_that_user(self):
        self.volume.mkdir()
        os.chown(self.volume, 999, 999)
        broker = self.container("/var/lib/rabbitmq", **APP)
        self.assert_exit(broker.run(), 2, "user 10001 cannot write to /var/lib/rabbitmq")
        broker.user = "999:999"
        broker.start()
        self.assert_round_trip()

    def test_root_takes_a_volume_of_its_own_and_drops_its_privileges(self):
        for inside in ["/var/lib/bellwether", "/var/lib/rabbitmq"]:
            self.volume = self.directory / Path(inside).name
            self.volume.mkdir(mode=0o700)
            (self.volume / "other").touch()
            broker = self.container(inside, **APP)
            self.assert_exit(broker.run(), 2, "--user root")
            broker.user = "0:0"
            self.assert_exit(broker.run("serve", "--print-config"), 0)
            self.assertEqual(os.listdir(self.volume), ["other"])
            broker.start()
            self.assert_round_trip()
            self.assert_unprivileged(broker)
            self.assertEqual((self.volume / "other").stat().st_uid, 0)
            self.assertEqual(broker.stop(), 0)

    def test_root_stays_root_until_the_secrets_are_readable_and_then_hands_over_its_data(self):
        login = {"BELLWETHER_DEFAULT_USER": "app", "BELLWETHER_DEFAULT_PASSWORD_FILE": "/run/pass"}
        broker = self.container(**login)
        broker.user = "0:0"
        broker.write("/run/pass", "pencil")
        broker.path("/run/pass").chmod(0o600)
        broker.start()
        self.assertRegex(broker.log(), "running as root.*/run/pass")
        publish()
        broker.kill()
        broker.path("/run/pass").chmod(0o644)
        broker.path("/var/lib/bellwether/data/link").symlink_to("/run")
        broker.start()
        self.assert_unprivileged(broker)
        self.assertEqual(receive(), b"order")
        self.assertEqual([broker.path(p).stat().st_uid for p in ["/run", "/run/pass"]], [0, 0])

    def test_root_with_too_few_capabilities_keeps_its_volume(self):
        self.volume.mkdir()
        broker = self.container("/var/lib/rabbitmq", **APP)
        broker.user = "0:0"
        broker.start("setpriv", "--bounding-set=-all,+chown", "--inh-caps=-all", "rabbitmq-server")
        self.assertRegex(broker.log(), "running as root.*capabilities")
        self.assertEqual((self.volume / "bellwether").stat().st_uid, 0)

    def assert_unprivileged(self, broker):
        status = Path(f"/proc/{broker.process.pid}/status").read_text()
        for line in [r"Uid:(\t10001){4}", r"Gid:(\t10001){4}", r"Groups:\s*", r"CapPrm:\t0+"]:
            self.assertRegex(status, f"(?m)^{line}$")

    def test_an_empty_volume_of_one_gibibyte_is_healthy(self):
        self.volume.mkdir()
        call("mount", "-t", "tmpfs", "-o", "size=1g", "tmpfs", self.volume)
        login = {"BELLWETHER_USER": "app", "BELLWETHER_PASSWORD": "pencil"}
        broker = self.container("/var/lib/rabbitmq", **APP, **login)
        broker.start()
        self.assert_exit(broker.run("queue", "declare", "logs", "--class", "bulk"), 0)
        self.assert_exit(broker.run("publish", "--queue", "logs", "line"), 0)
        self.assert_exit(broker.run("cluster", "status", "--check"), 0)
        broker.write("/b.toml", 'disk-free-min = "200MiB"')
        printed = broker.run("serve", "--config", "/b.toml", "--print-config")
        self.assert_exit(printed, 0, '# disk-free-warn = "256MiB"')
        self.assert_exit(printed, 0, 'disk-free-min = "200MiB" # file')

    def test_a_new_volume_does_not_hide_existing_data(self):
        broker = self.container(**APP)
        broker.start()
        publish()
        broker.kill()
        broker.mount(self.volume, "/var/lib/rabbitmq")
        broker.start()
        self.assertEqual(receive(), b"order")
        self.assertIn("outside the volume", broker.log())
        broker.kill()
        (self.volume / "bellwether").mkdir()
        self.assert_exit(broker.run(), 2, "both data directories")

    def test_a_moved_rabbitmq_directory_needs_a_data_setting(self):
        broker = self.container(**APP, RABBITMQ_MNESIA_BASE="/data")
        self.assert_exit(broker.run(), 2, "BELLWETHER_DATA")


class Configuration(ImageTest):
    def test_the_file_sets_the_user_the_ports_and_the_definitions(self):
        broker = self.container(RABBITMQ_ERLANG_COOKIE="crumbs", BELLWETHER_LOG_FORMAT="json")
        broker.write(
            CONF,
            "default_user = app\ndefault_pass = pencil\nlisteners.tcp.default = 5673\n"
            "management.tcp.port = 15673\nload_definitions = /etc/rabbitmq/definitions.json\n"
            "vm_memory_high_watermark.relative = 0.6\nloopback_users.guest = false\n",
        )
        broker.write("/etc/rabbitmq/conf.d/20-port.conf", "management.tcp.port = 15674\n")
        broker.write("/etc/rabbitmq/enabled_plugins", "[rabbitmq_management].\n")
        queue = {"name": "loaded", "vhost": "/", "durable": True, "auto_delete": False}
        definitions = {"vhosts": [{"name": "/"}], "queues": [queue]}
        broker.write("/etc/rabbitmq/definitions.json", json.dumps(definitions))
        broker.start()
        self.assertEqual(get("/api/queues/%2F/loaded", port=15674)[0], 200)
        self.assert_round_trip(port=5673)
        lines = [line for line in broker.log().splitlines() if "ignoring" in line]
        self.assertCountEqual(
            [json.loads(line)["message"].split()[1] for line in lines],
            [
                "vm_memory_high_watermark.relative",
                "loopback_users.guest",
                "/etc/rabbitmq/enabled_plugins",
                "RABBITMQ_ERLANG_COOKIE",
            ],
        )

    def test_variables_override_the_file_and_own_settings_override_both(self):
        broker = self.container(**APP, RABBITMQ_CONFIG_FILE="/config/mine")
        broker.write("/config/mine.conf", "listeners.tcp.default = 5001\n")
        for variables, port in [
            ({}, 5001),
            ({"RABBITMQ_NODE_PORT": "5002"}, 5002),
            ({"BELLWETHER_AMQP_LISTEN": f"{ANY}:5003"}, 5003),
        ]:
            broker.variables |= variables
            printed = broker.run("serve", "--print-config")
            self.assert_exit(printed, 0, f'amqp-listen = "{ANY}:{port}"')
            self.assertNotIn("pencil", printed.stdout)

    def test_tls_and_login_settings_stop_the_start(self):
        for path, text, named in [
            (CONF, "listeners.ssl.default = 5671", "listeners.ssl.default"),
            ("/etc/rabbitmq/conf.d/a.conf", "auth_backends.1 = ldap", "auth_backends.1"),
            ("/etc/rabbitmq/advanced.config", "[{rabbit, [{ssl_listeners, [1]}]}].", "advanced"),
        ]:
            broker = self.container(**APP)
            broker.write(path, text)
            self.assert_exit(broker.run(), 2, named)
            broker.path("/etc/rabbitmq").chmod(0o700)
            self.assert_exit(broker.run(), 2, "Permission denied")
        broker = self.container(**APP, RABBITMQ_SSL_CERTFILE="/cert.pem")
        self.assert_exit(broker.run(), 2, "RABBITMQ_SSL_CERTFILE")

    def test_discovery_is_ignored_only_on_a_single_node(self):
        broker = self.container(**APP)
        for backend, code in [("classic_config", 0), ("k8s", 2)]:
            broker.write(CONF, f"cluster_formation.peer_discovery_backend = {backend}")
            self.assert_exit(broker.run("serve", "--print-config"), code)
        self.assert_exit(broker.run("serve", "--standalone", "--print-config"), 0)

    def test_a_certificate_turns_plaintext_logins_off(self):
        broker = self.container(**APP, BELLWETHER_TLS_CERT="/cert", BELLWETHER_TLS_KEY="/key")
        printed = broker.run("serve", "--print-config").stdout
        for key in ["insecure", "amqp-plaintext-login", "http-plaintext-login"]:
            self.assertIn(f"# {key} = false", printed)


class Mode(ImageTest):
    def test_any_cluster_setting_rules_out_a_standalone_broker(self):
        for key, value in [
            ("id", "1"),
            ("advertise", "broker1"),
            ("peer-advertise", "broker1"),
            ("peer-listen", "0.0.0.0:7411"),
            ("zookeeper", "127.0.0.1:2181"),
            ("zookeeper", ""),
            ("standalone", "false"),
        ]:
            with self.subTest(key):
                broker = self.container(**APP)
                broker.write("/b.toml", f'{key} = "{value}"')
                self.assert_exit(broker.run("serve", f"--{key}={value}"), 2)
                self.assert_exit(broker.run("serve", "--config", "/b.toml"), 2)
                broker.variables[f"BELLWETHER_{key.upper().replace('-', '_')}"] = value
                self.assert_exit(broker.run(), 2)
                self.assertEqual(os.listdir(broker.path("/var/lib/bellwether")), [])

    def test_a_cluster_broker_starts_as_before_and_never_becomes_standalone(self):
        broker = self.container("/var/lib/bellwether", RABBITMQ_SSL_VERIFY="verify_peer")
        command = (
            "serve --id 1 --zookeeper 127.0.0.1:2181/bellwether --insecure --login off "
            "--advertise 127.0.0.1 --peer-advertise 127.0.0.1"
        )
        broker.start(*command.split(), until="cannot be reached")
        for check in CHECKS:
            self.assert_exit(broker.execute(*check.split()), 69, "starting")
        self.start_zookeeper()
        broker.wait_for("Server startup complete")
        self.assert_exit(broker.execute("rabbitmqctl", "status"), 0, "ready")
        self.assert_exit(broker.run("queue", "declare", "orders", "--replicas", "1"), 0)
        self.assertEqual(broker.stop(), 0)
        self.assert_exit(self.container("/var/lib/bellwether", **APP).run(), 2, "cluster")

    def start_zookeeper(self):
        java = "java -Xmx128m -XX:-UsePerfData -Dzookeeper.admin.enableServer=false"
        main = "-cp /usr/share/java/zookeeper.jar org.apache.zookeeper.server.ZooKeeperServerMain"
        command = [*java.split(), *main.split(), "2181", self.directory / "zookeeper"]
        server = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)
