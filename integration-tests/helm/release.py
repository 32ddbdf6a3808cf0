"""A Helm release of the chart, in a namespace that enforces the `restricted` security level."""

import base64
import json
import ssl
import subprocess
from pathlib import Path
from typing import Any

import pika  # type: ignore[import-untyped, import-not-found, unused-ignore]
from container import REPOSITORY, Container
from control_plane import ControlPlane, wait_until
from kubelet import Kubelet, Pod

CHART = REPOSITORY / "deploy/helm/bellwether"
NAME = "bellwether"


class Release:
    def __init__(self, api: ControlPlane, image: Container, namespace: str) -> None:
        self.api = api
        self.namespace = namespace
        self.path = f"/api/v1/namespaces/{namespace}"
        self.host = f"{NAME}.{namespace}.svc"
        self.tls: ssl.SSLContext | None = None
        self.secret_name = NAME
        self._sets = f"/apis/apps/v1/namespaces/{namespace}/statefulsets"
        self._connections = 0
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace, "labels": labels}})
        wait_until("the controllers run", lambda: self.uids("configmaps"))
        self.kubelet = Kubelet(api, image, namespace)

    def helm(self, *arguments: str, program: str = "helm") -> str:
        return self._run(program, *arguments)

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return self._run("kubectl", f"--cache-dir={self.api.directory}", *arguments, stdin=stdin)

    def apply(self, *flags: str, chart: Path = CHART) -> str:
        """Installs or upgrades the release, waits for its pods and returns its notes."""
        notes = self.helm("upgrade", "--install", "--reuse-values", NAME, str(chart), *flags)
        self.wait_for_rollout()
        return notes

    def apply_manifests(self, *flags: str, chart: Path = CHART) -> None:
        """Like `helm template | kubectl apply`."""
        self.kubectl("apply", "--filename=-", stdin=self.helm("template", NAME, str(chart), *flags))

    def wait_for_job(self, selector: str) -> str:
        """Returns the result of the only such job: `Complete` or `Failed`."""
        path = f"/apis/batch/v1/namespaces/{self.namespace}/jobs?labelSelector={selector}"

        def results() -> set[str]:
            self.kubelet.pods()
            (job,) = self.api.get(path)["items"]
            conditions = {each["type"] for each in job["status"].get("conditions", [])}
            return conditions & {"Complete", "Failed"}

        wait_until(f"the job with {selector} has ended", results)
        return results().pop()

    def change_password(self, password: str) -> None:
        self.shell(f"echo {password} | bellwether user passwd admin")
        changes = {"stringData": {"password": password}}
        self.api.call("PATCH", f"{self.path}/secrets/{self.secret_name}", changes)

    def restart(self, name: str = NAME) -> None:
        """Like `kubectl rollout restart`."""
        generation = self.api.get(f"{self._sets}/{name}")["metadata"]["generation"]
        annotations = {"restarted": str(generation)}
        self.patch(name, {"template": {"metadata": {"annotations": annotations}}})

    def patch(self, name: str, spec: object) -> None:
        self.api.call("PATCH", f"{self._sets}/{name}", {"spec": spec})
        self.wait_for_rollout()

    def wait_for_rollout(self) -> None:
        wait_until("all pods are up to date and ready", self._is_rolled_out)

    def uids(self, resource: str, component: str = "") -> dict[str, str]:
        selector = f"app.kubernetes.io/component={component}" if component else ""
        items = self.api.get(f"{self.path}/{resource}?labelSelector={selector}")["items"]
        return {item["metadata"]["name"]: item["metadata"]["uid"] for item in items}

    def secret(self) -> dict[str, str]:
        data = self.api.get(f"{self.path}/secrets/{self.secret_name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def create_secret(self, name: str, data: dict[str, str]) -> None:
        secret = {"metadata": {"name": name}, "stringData": data}
        self.api.call("POST", f"{self.path}/secrets", secret)

    def pod(self, suffix: int | str = 0) -> Pod:
        return next(pod for pod in self.kubelet.pods() if pod.name == f"{NAME}-{suffix}")

    def command(self, line: str) -> Any:
        """Runs a `bellwether` command in the first pod."""
        done = self.pod().execute("bellwether", *line.split(), "--json")
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        return json.loads(done.stdout)

    def shell(self, line: str, pod: int | str = 0) -> str:
        done = self.pod(pod).execute("bash", "-o", "pipefail", "-ec", line)
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout

    def connect(self, pod: Pod | None = None) -> Any:
        """An AMQP connection, by default to the next endpoint of the clients' Service."""
        service = self.api.get(f"{self.path}/services/{NAME}")
        (port,) = [port for port in service["spec"]["ports"] if port["name"] == "amqp"]
        endpoints = [pod] if pod else self.kubelet.endpoints(service)
        assert endpoints, "no broker is ready"
        self._connections += 1
        parameters = pika.ConnectionParameters(
            endpoints[self._connections % len(endpoints)].sandbox.address,
            port["targetPort"],
            credentials=pika.PlainCredentials("admin", self.secret()["password"]),
            ssl_options=pika.SSLOptions(self.tls, self.host) if self.tls else None,
            heartbeat=0 if pod else None,
        )
        return pika.BlockingConnection(parameters)

    def _run(self, program: str, *arguments: str, stdin: str = "") -> str:
        """Returns the output, or raises the errors as a RuntimeError."""
        target = [f"--kubeconfig={self.api.kubeconfig}", f"--namespace={self.namespace}"]
        command = [program, *target, *arguments]
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise RuntimeError(done.stderr)
        return done.stdout

    def _is_rolled_out(self) -> bool:
        self.kubelet.pods()
        for each in self.api.get(self._sets)["items"]:
            status = each["status"]
            counts = {
                status.get(key, 0) for key in ["replicas", "readyReplicas", "updatedReplicas"]
            }
            is_current = status.get("observedGeneration") == each["metadata"]["generation"]
            if not is_current or counts != {each["spec"]["replicas"]}:
                return False
        return True
