"""Stands in for the scheduler, the kubelet and DNS in one Kubernetes namespace.

It restarts no container. A crash or a failed liveness probe fails the test instead.
"""

import itertools
import os
import signal
import subprocess
import threading
import time
import urllib.request
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from container import Container
from control_plane import NODES, TIMEOUT_SECONDS, ControlPlane
from sandbox import Sandbox

POLL_SECONDS = 0.5
# As in Kubernetes, a pod that is created again gets another address.
ADDRESS_NUMBERS = itertools.cycle(range(2, 255))


class Pod:
    def __init__(self, api: ControlPlane, image: Container, manifest: Any) -> None:
        self.name: str = manifest["metadata"]["name"]
        self.labels: dict[str, str] = manifest["metadata"]["labels"]
        self.spec = manifest["spec"]
        self.is_ready = False
        self.deleted = threading.Event()
        namespace = manifest["metadata"]["namespace"]
        self.log = api.directory / f"{namespace}.{self.name}.log"
        self._api = api
        self._path = f"/api/v1/namespaces/{namespace}/pods/{self.name}"
        (self._container,) = self.spec["containers"]
        ordinal = int(self.labels.get("apps.kubernetes.io/pod-index", 0))
        self.spec["nodeName"] = list(NODES)[ordinal % len(NODES)]
        binding = {"metadata": {"name": self.name}, "target": {"name": self.spec["nodeName"]}}
        api.call("POST", f"{self._path}/binding", binding)
        self.sandbox = Sandbox(api, image, manifest, next(ADDRESS_NUMBERS))

    def execute(
        self, *command: str, timeout: float = TIMEOUT_SECONDS
    ) -> subprocess.CompletedProcess[str]:
        """Like `kubectl exec`. A command that takes longer than `timeout` seconds is killed."""
        process = self.sandbox.start(self._container, command, subprocess.PIPE)
        try:
            output, errors = process.communicate(timeout=timeout)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            output, errors = process.communicate()
        return subprocess.CompletedProcess(command, process.returncode, output, errors)

    def run(self) -> None:
        for container in [*self.spec.get("initContainers", []), self._container]:
            code = self._run_container(container)
            if code != 0:
                break
        may_exit = self.deleted.is_set() or self.spec["restartPolicy"] == "Never"
        assert may_exit, f"{self.name} exited with {code}:\n{self.log.read_text()[-3000:]}"
        self.sandbox.close()
        self._report("Succeeded" if code == 0 else "Failed", is_ready=False)

    def _run_container(self, container: Any) -> int:
        with self.log.open("a") as log:
            process = self.sandbox.start(container, container["command"], log)
        probes = {name: probe for name, probe in container.items() if name.endswith("Probe")}
        started = time.monotonic()
        due = {name: started + each.get("initialDelaySeconds", 0) for name, each in probes.items()}
        failures = dict.fromkeys(probes, 0)
        if container is self._container and "readinessProbe" not in probes:
            self._report("Running", is_ready=True)
        while process.poll() is None:
            if self.deleted.wait(POLL_SECONDS):
                self._stop(container, process)
                break
            for name, probe in probes.items():
                if time.monotonic() < due[name]:
                    continue
                due[name] = time.monotonic() + probe["periodSeconds"]
                failures[name] = 0 if self._passes(probe) else failures[name] + 1
                has_failed = failures[name] >= probe["failureThreshold"]
                if name == "livenessProbe":
                    assert not has_failed, f"{self.name} failed its liveness probe"
                elif self.is_ready and has_failed:
                    self._report("Running", is_ready=False)
                elif not self.is_ready and failures[name] == 0:
                    self._report("Running", is_ready=True)
        return process.wait()

    def _passes(self, probe: Any) -> bool:
        if "exec" in probe:
            done = self.execute(*probe["exec"]["command"], timeout=probe["timeoutSeconds"])
            return done.returncode == 0
        ports = {port["name"]: port["containerPort"] for port in self._container["ports"]}
        request = probe["httpGet"]
        url = f"http://{self.sandbox.address}:{ports[request['port']]}{request['path']}"
        try:
            with urllib.request.urlopen(url, timeout=probe["timeoutSeconds"]):
                return True
        except OSError:
            return False

    def _stop(self, container: Any, process: subprocess.Popen[str]) -> None:
        self.is_ready = False
        if "lifecycle" in container:
            self.execute(*container["lifecycle"]["preStop"]["exec"]["command"]).check_returncode()
        os.killpg(process.pid, signal.SIGTERM)
        try:
            process.wait(self.spec["terminationGracePeriodSeconds"])
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)

    def _report(self, phase: str, is_ready: bool) -> None:
        self.is_ready = is_ready
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": phase, "conditions": [condition]}
        self._api.call("PATCH", f"{self._path}/status", {"status": status})


class Kubelet:
    def __init__(self, api: ControlPlane, image: Container, namespace: str) -> None:
        self._api = api
        self._image = image
        self._namespace = namespace
        self._path = f"/api/v1/namespaces/{namespace}"
        self._pods: dict[str, tuple[Pod, Future[None]]] = {}
        self._stopped = threading.Event()
        self._threads = ThreadPoolExecutor(max_workers=32)
        self._loop = self._threads.submit(self._run)

    def pods(self) -> list[Pod]:
        """The running pods. Raises the error of any that has failed."""
        if self._loop.done():
            self._loop.result()
        return [pod for pod, run in list(self._pods.values()) if not run.done()]

    def endpoints(self, service: Any) -> list[Pod]:
        spec = service["spec"]
        selected = [pod for pod in self.pods() if spec["selector"].items() <= pod.labels.items()]
        return [pod for pod in selected if pod.is_ready or spec.get("publishNotReadyAddresses")]

    def stop(self) -> None:
        self._stopped.set()
        self._threads.shutdown()
        self._loop.result()

    def _run(self) -> None:
        try:
            while not self._stopped.wait(POLL_SECONDS):
                for manifest in self._api.get(f"{self._path}/pods")["items"]:
                    self._reconcile(manifest)
                self._write_hosts()
        finally:
            for pod, _ in self._pods.values():
                pod.deleted.set()

    def _reconcile(self, manifest: Any) -> None:
        uid = manifest["metadata"]["uid"]
        if uid not in self._pods:
            pod = Pod(self._api, self._image, manifest)
            self._pods[uid] = (pod, self._threads.submit(pod.run))
        pod, run = self._pods[uid]
        is_terminating = bool(manifest["metadata"].get("deletionGracePeriodSeconds"))
        if is_terminating:
            pod.deleted.set()
        if run.done():
            run.result()
            if is_terminating:
                self._api.call("DELETE", f"{self._path}/pods/{pod.name}?gracePeriodSeconds=0")

    def _write_hosts(self) -> None:
        lines = ["127.0.0.1 localhost"]
        for service in self._api.get(f"{self._path}/services")["items"]:
            name = service["metadata"]["name"]
            domain = f"{name}.{self._namespace}.svc.cluster.local"
            for pod in self.endpoints(service):
                if pod.spec["subdomain"] == name:
                    lines.append(f"{pod.sandbox.address} {pod.name}.{domain} {pod.name}")
                lines.append(f"{pod.sandbox.address} {domain}")
        self._image.write("/etc/hosts.new", "\n".join(lines) + "\n")
        self._image.path("/etc/hosts.new").replace(self._image.path("/etc/hosts"))
