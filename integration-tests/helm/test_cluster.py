"""Installs the chart with Helm. Real controllers create its pods, which run as processes."""

import json
import os
import shutil
import socket
import ssl
import tempfile
import unittest
import urllib.error
from pathlib import Path

import pika
import yaml
from container import REPOSITORY, set_up_network
from control_plane import NODES, ControlPlane, wait_until
from release import CHART, NAME, Release
from sandbox import build_image, set_up_bridge
from steady_publisher import SteadyPublisher
from test_render import VARIANTS, of_kind, pod_templates, render, run

CLAIMS = "persistentvolumeclaims"
# The release 0.1.4, whose selectors are immutable.
FIRST_CHART_COMMIT = "575a0a27"
CUSTOM_KINDS = ["Certificate", "ServiceMonitor", "PrometheusRule"]


class Installation(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        set_up_network()
        set_up_bridge()
        logs = tempfile.mkdtemp(prefix="bellwether-helm-")
        print(f"The logs will be in {logs}", flush=True)
        # The volumes are in memory, and vanish with the mount namespace.
        directory = Path(tempfile.mkdtemp(dir="/run"))
        cls.addClassCleanup(lambda: [shutil.copy(log, logs) for log in directory.glob("*.log")])
        cls.image = build_image(directory / "image")
        cls.api = ControlPlane(directory)

    def release(self, namespace):
        release = Release(self.api, self.image, namespace)
        self.addCleanup(release.kubelet.stop)
        return release

    def publisher(self, release):
        publisher = SteadyPublisher(release)
        self.addCleanup(publisher.stop)
        return publisher

    def certs(self, *commands):
        """Runs `bellwether certs` commands, and returns the files that they wrote."""
        with tempfile.TemporaryDirectory() as directory:
            for command in commands:
                run(os.environ["BELLWETHER_BIN"], "certs", "--dir", directory, *command.split())
            return {path.name: path.read_text() for path in Path(directory).iterdir()}

    def assert_brokers(self, release, count):
        """That many brokers are live and undrained, and no other holds a replica or a volume."""
        status = release.command("cluster status")
        drains = {broker["id"]: broker["drain"] for broker in status["brokers"]}
        self.assertEqual(drains, dict.fromkeys(range(1, count + 1)))
        self.assertEqual(status["absent"], [])
        self.assertEqual(len(release.uids(CLAIMS, "broker")), count)

    def restart_every_broker(self, release):
        pods, claims = release.uids("pods", "broker"), release.uids(CLAIMS)
        release.restart()
        self.assertFalse(pods.items() & release.uids("pods").items())
        self.assertEqual(claims, release.uids(CLAIMS))
        self.assert_brokers(release, len(pods))

    def wait_until_all_hold_replicas(self, release):
        def counts():
            return [broker["copies"] for broker in release.command("cluster status")["brokers"]]

        wait_until("every broker holds a replica", lambda: all(counts()))

    def create_tls_secret(self, release):
        files = self.certs("ca", f"server {release.host}")
        pair = {f"tls.{end}": files[f"{release.host}.{end}"] for end in ["crt", "key"]}
        release.create_secret("tls", pair | {"ca.crt": files["ca.crt"]})
        release.tls = ssl.create_default_context(cadata=files["ca.crt"])

    def create_own_secret(self, release):
        release.secret_name = "own"
        logins = {"password": "a: $(b) c", "zookeeper-auth": "bellwether:secret"}
        release.create_secret("own", self.certs("ca") | logins)

    def first_chart(self):
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        archive = directory / "deploy.tar"
        run("git", "-C", REPOSITORY, "archive", f"--output={archive}", FIRST_CHART_COMMIT, "deploy")
        run("tar", "-C", directory, "-xf", archive)
        return directory / "deploy/helm/bellwether"

    def test_the_api_server_accepts_every_variant_as_restricted(self):
        def validate(manifest):
            self.api.create(manifest, "?dryRun=All&fieldValidation=Strict")

        self.release("shop")
        for manifest in [each for flags in VARIANTS for each in render(*flags)]:
            if manifest["kind"] not in CUSTOM_KINDS:
                validate(manifest)
            for template in pod_templates([manifest]):
                spec = template["spec"] | {"serviceAccountName": "default"}
                if "volumeClaimTemplates" in manifest["spec"]:
                    claim = {"name": "data", "persistentVolumeClaim": {"claimName": "a"}}
                    spec["volumes"].append(claim)
                pod = {
                    "apiVersion": "v1",
                    "kind": "Pod",
                    "metadata": manifest["metadata"],
                    "spec": spec,
                }
                validate(pod)
        del spec["securityContext"]
        with self.assertRaisesRegex(urllib.error.HTTPError, "Forbidden"):
            validate(pod)

    @unittest.skipUnless(Path(os.environ["HELM_3"]).exists(), "Helm 3 is not installed")
    def test_helm_3_upgrades_the_spread_over_sites(self):
        release = self.release("sites")
        # The pods would need nodes in these sites.
        release.kubectl("create", "quota", "no-pods", "--hard=pods=0")
        for replicas in (3, 6):
            flags = (NAME, str(CHART), "--no-hooks", f"--set=racks.sites={{a,b,c}},replicas={replicas}")
            release.helm("upgrade", "--install", *flags, program=os.environ["HELM_3"])
        live = json.loads(release.kubectl("get", "statefulset", NAME, "--output=json"))
        rendered = of_kind("StatefulSet", yaml.safe_load_all(release.helm("get", "manifest", NAME)))
        (wanted,) = [it for it in rendered if it["metadata"]["name"] == NAME]
        constraints = [it["spec"]["topologySpreadConstraints"] for it in pod_templates([live, wanted])]
        self.assertEqual(*constraints)

    def test_the_default_cluster_loses_nothing_in_restarts_and_scaling(self):
        release = self.release("defaults")
        self.assertIn(f"amqp://admin:PASSWORD@{release.host}:5672", release.apply())
        secret = release.secret()
        open_ports = release.command("cluster status")["open_ports"]
        self.assertEqual({port["setting"] for port in open_ports}, {"admin-listen"})
        publisher = self.publisher(release)
        self.restart_every_broker(release)
        release.restart(f"{NAME}-zookeeper")
        publisher.wait_for_confirms()

        pods = release.uids("pods")
        release.apply("--set=replicas=5")
        self.wait_until_all_hold_replicas(release)
        claims = release.uids(CLAIMS, "broker")
        # Without a retirement, the first queue would stop confirming and the second would be lost.
        release.command("queue move orders-0 --brokers 3,4,5 --pin")
        release.command("queue move orders-1 --brokers 5 --pin")
        # An exclusive queue cannot move, and must not hold up the retirement.
        client = release.connect(release.pod(4))
        client.channel().queue_declare("", exclusive=True)
        release.apply("--set=replicas=3")
        self.assert_brokers(release, 3)
        publisher.wait_for_confirms()

        release.apply("--set=replicas=5")
        self.assert_brokers(release, 5)
        self.assertEqual(len(claims.items() - release.uids(CLAIMS).items()), 2)
        self.wait_until_all_hold_replicas(release)
        publisher.wait_for_confirms()
        publisher.check_nothing_is_lost()
        self.assertLessEqual(pods.items(), release.uids("pods").items())
        self.assertEqual(secret, release.secret())
        self.assertEqual([user["user"] for user in release.command("user list")], ["admin"])

    def test_a_cluster_with_tls_and_racks_loses_nothing_in_restarts(self):
        release = self.release("tls")
        self.create_tls_secret(release)
        self.create_own_secret(release)
        definitions = {
            "queues": [{"name": "imported", "vhost": "/", "durable": True}],
            "users": [{"name": "admin", "password": "from RabbitMQ", "tags": []}],
        }
        release.apply(
            "--set=tls.secretName=tls,auth.existingSecret=own,racks.enabled=true",
            "--set=protocols.mqtt=true,protocols.stomp=true,protocols.websocket=true",
            "--set=protocols.stream=true",
            f"--set-literal=definitions.json={json.dumps(definitions)}",
        )
        brokers = release.command("cluster status")["brokers"]
        self.assertEqual({broker["rack"] for broker in brokers}, set(NODES.values()))
        # A queue that was imported before the other brokers joined has to grow first.
        describe = "queue describe imported"
        wait_until("the queue is replicated", lambda: release.command(describe)["min_isr"] == 2)
        for port in [7400, 5671, 5551, 8883, 61614, 15673, 15671]:
            with socket.create_connection((release.pod().sandbox.address, port)) as connection:
                release.tls.wrap_socket(connection, server_hostname=release.host).close()
        publisher = self.publisher(release)
        self.restart_every_broker(release)
        release.apply("--set=replicas=4")
        self.wait_until_all_hold_replicas(release)
        release.helm("rollback", NAME)
        self.assert_brokers(release, 3)
        publisher.wait_for_confirms()
        publisher.check_nothing_is_lost()

    def test_mistakes_of_an_operator_lose_nothing(self):
        release = self.release("mistakes")
        release.apply("--set=zookeeper.replicas=1,replicas=4")
        publisher = self.publisher(release)
        for values, message in [
            ("standalone=true", "could lose its metadata"),
            ("zookeeper.replicas=3", "could lose its metadata"),
            ("auth.password=new", "only to a new cluster"),
            ("replicas=2", "pre-upgrade hooks failed"),
        ]:
            with self.assertRaisesRegex(RuntimeError, message):
                release.apply(f"--set={values}")
        logs = self.api.directory.glob("mistakes.*-pre-scale-*.log")
        self.assertIn("cannot move to 2 brokers", next(logs).read_text())
        self.assert_brokers(release, 4)

        # The hook has removed broker 4 when Kubernetes refuses the new size of the volumes.
        with self.assertRaisesRegex(RuntimeError, "Forbidden"):
            release.apply("--set=replicas=3,persistence.size=30Gi")
        self.assert_brokers(release, 3)
        release.command("cluster drain 2")
        release.apply("--set=replicas=4")
        brokers = release.command("cluster status")["brokers"]
        self.assertEqual([broker["id"] for broker in brokers if broker["drain"]], [2])

        # After `kubectl scale`, the only replica of a queue is on a volume without a pod (G1).
        release.command("queue move orders-0 --brokers 4 --pin")
        publisher.stop()
        claims = release.uids(CLAIMS)
        release.patch(NAME, {"replicas": 3})
        with self.assertRaisesRegex(RuntimeError, "pre-upgrade hooks failed"):
            release.apply("--set=replicas=3", "--timeout=20s")
        # Nor may the hooks delete the volume of a broker that the cluster does not know.
        unknown = self.api.get(f"{release.path}/{CLAIMS}/data-{NAME}-0")
        unknown["metadata"] = {"name": f"data-{NAME}-8"}
        created = self.api.call("POST", f"{release.path}/{CLAIMS}", unknown)["metadata"]
        release.apply("--set=replicas=4")
        self.assertEqual(claims | {created["name"]: created["uid"]}, release.uids(CLAIMS))

        release.patch(NAME, {"replicas": 0})
        release.helm("uninstall", NAME)
        wait_until("ZooKeeper is gone", lambda: not release.uids("pods", "zookeeper"))
        with self.assertRaisesRegex(RuntimeError, "could lose its metadata"):
            release.apply()
        release.apply("--set=zookeeper.replicas=1,replicas=4")
        publisher.check_nothing_is_lost()

    def test_a_standalone_broker_keeps_its_messages_in_an_upgrade(self):
        release = self.release("standalone")
        release.apply("--set=standalone=true,auth.password=pencil")
        self.assertEqual(release.secret()["password"], "pencil")
        publisher = self.publisher(release)
        publisher.stop()
        self.create_tls_secret(release)
        release.apply("--set=tls.secretName=tls,tls.allowPlaintext=true,backup.enabled=true")
        plaintext = pika.URLParameters(f"amqp://admin:pencil@{release.pod().sandbox.address}")
        pika.BlockingConnection(plaintext).close()
        for pod in [0, "backup-0"]:
            self.assertIn("manifest.json", release.shell("bellwether backup --all - | tar -t", pod))
        self.assert_brokers(release, 1)
        publisher.check_nothing_is_lost()

    def test_kubectl_apply_retires_first_or_changes_nothing(self):
        release = self.release("apply")
        self.create_own_secret(release)
        values = "--set=auth.existingSecret=own,zookeeper.replicas=1,replicas="

        def job_result(replicas):
            return release.wait_for_job(f"bellwether/replicas={replicas}")

        release.apply_manifests(f"{values}5")
        self.assertEqual(job_result(5), "Complete")
        release.wait_for_rollout()
        publisher = self.publisher(release)
        release.command("queue move orders-0 --brokers 3,4,5 --pin")
        release.command("queue move orders-1 --brokers 5 --pin")
        for replicas, result, brokers in [(2, "Failed", 5), (3, "Complete", 3)]:
            with self.assertRaisesRegex(RuntimeError, "must be retired"):
                release.apply_manifests(f"{values}{replicas}")
            self.assertEqual(job_result(replicas), result)
            self.assert_brokers(release, brokers)
            publisher.wait_for_confirms()
        release.apply_manifests(f"{values}3")

        # This job has the name of the first one, and the pods start before it.
        release.apply_manifests(f"{values}5")
        self.assertEqual(job_result(5), "Complete")
        release.wait_for_rollout()
        self.assert_brokers(release, 5)
        self.wait_until_all_hold_replicas(release)

        # The order of the manual, and of Argo CD, causes no error.
        release.apply_manifests(f"{values}4", "--show-only=templates/scale.yaml")
        self.assertEqual(job_result(4), "Complete")
        release.apply_manifests(f"{values}4")
        self.assert_brokers(release, 4)
        publisher.check_nothing_is_lost()

    def test_a_release_of_the_first_chart_upgrades_and_keeps_a_changed_password(self):
        release = self.release("upgrade")
        release.apply("--set=zookeeper.replicas=1,replicas=4", chart=self.first_chart())
        secret = release.secret()
        publisher = self.publisher(release)
        release.apply()
        publisher.wait_for_confirms()
        release.apply("--set=replicas=3")
        self.assert_brokers(release, 3)
        publisher.stop()
        release.change_password("changed")
        release.helm("rollback", NAME)
        release.wait_for_rollout()
        self.assertEqual(release.secret(), secret | {"password": "changed"})
        release.shell("bellwether cluster status", pod=3)
        publisher.check_nothing_is_lost()

    def test_a_scheduled_backup_restores_a_lost_cluster(self):
        release = self.release("backups")
        values = "--set=zookeeper.replicas=1,backup.enabled=true,backup.keep=1,backup.suspend=true"
        release.apply(values)
        release.shell("bellwether backup --all /backups --keep 1", "backup-0")
        publisher = self.publisher(release)
        publisher.stop()
        release.apply("--set=backup.suspend=false,backup.schedule=* * * * *")
        path = f"/apis/batch/v1/namespaces/{release.namespace}/cronjobs/{NAME}-backup"
        wait_until("a job succeeds", lambda: "lastSuccessfulTime" in self.api.get(path)["status"])

        release.helm("uninstall", NAME)
        wait_until("all pods are gone", lambda: not release.uids("pods"))
        release.kubectl("delete", CLAIMS, "--selector=app.kubernetes.io/component!=backup")
        release.apply(values)
        self.assertEqual(release.command("queue list"), [])
        self.assertEqual(len(release.shell("ls -d /backups/*Z", "backup-0").split()), 1)
        for restore in [
            "bellwether restore --all /backups/latest --replace",
            "tar -C /backups/latest -c . | bellwether restore --all - --replace",
        ]:
            release.shell(restore, "backup-0")
            publisher.check_nothing_is_lost()
