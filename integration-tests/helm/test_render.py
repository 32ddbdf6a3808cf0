"""Lints, packages and renders the chart, without an API server."""

import itertools
import json
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

import yaml
from container import REPOSITORY
from release import CHART

ALL_OPTIONS = "--values=all-options.yaml"
THREE_SITES = "--set=racks.sites={a,b,c}"
TWO_SITES = "--set=racks.sites={a,b},racks.zookeeperOnlySite=c,replicas=4"
ZONE = "topology.kubernetes.io/zone"
VARIANTS = [
    [],
    [ALL_OPTIONS],
    ["--set=standalone=true"],
    ["--set=zookeeper.external=zk:2181/mq,backup.enabled=true"],
]


def run(*command):
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise RuntimeError(done.stdout + done.stderr)
    return done.stdout


def render(*flags, chart=CHART):
    text = run("helm", "template", "mq", chart, "--namespace=shop", *flags)
    return [each for each in yaml.safe_load_all(text) if each]


def of_kind(kind, objects):
    return [each for each in objects if each["kind"] == kind]


def pod_templates(objects):
    owners = [each["spec"]["jobTemplate"] for each in of_kind("CronJob", objects)]
    owners += of_kind("StatefulSet", objects) + of_kind("Job", objects)
    return [each["spec"]["template"] for each in owners]


def pod_spec(owner):
    return owner["spec"]["template"]["spec"]


def runbook_urls(groups):
    rules = [rule for group in groups for rule in group["rules"]]
    return {rule["alert"]: rule["annotations"]["runbook_url"] for rule in rules}


def rendered_runbook_urls(runbooks):
    objects = render(ALL_OPTIONS, f"--set=monitoring.runbookUrl={runbooks}")
    (rules,) = of_kind("PrometheusRule", objects)
    return runbook_urls(rules["spec"]["groups"])


def site_settings(brokers):
    env = {each["name"]: each.get("value") for each in pod_spec(brokers)["containers"][0]["env"]}
    return env.get("BELLWETHER_MIN_RACKS"), env.get("BELLWETHER_DEFAULT_REPLICAS")


def allowed_sites(owner):
    affinity = pod_spec(owner)["affinity"]["nodeAffinity"]
    (term,) = affinity["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"]
    (expression,) = term["matchExpressions"]
    assert (expression["key"], expression["operator"]) == (hard_spread(owner)["topologyKey"], "In")
    return expression["values"]


def hard_spread(owner):
    # Helm 3 and kubectl would merge a second constraint on the same label into this one.
    (hard,) = pod_spec(owner)["topologySpreadConstraints"]
    assert hard["whenUnsatisfiable"] == "DoNotSchedule"
    assert hard["labelSelector"] == owner["spec"]["selector"]
    return hard


def admits(spread, pods_by_site, site):
    """The scheduler's rule for one more pod in `site`. A site without nodes has no entry."""
    has_enough_sites = len(pods_by_site) >= spread.get("minDomains", 1)
    fewest = min(pods_by_site.values()) if has_enough_sites else 0
    return pods_by_site[site] + 1 - fewest <= spread["maxSkew"]


def reachable_layouts(owner):
    """Every number of pods by site at which the scheduler can arrive."""
    spread, sites = hard_spread(owner), allowed_sites(owner)
    layouts = {(0,) * len(sites)}
    for _ in range(owner["spec"]["replicas"]):
        pods = [dict(zip(sites, layout, strict=True)) for layout in layouts]
        layouts = {
            tuple((before | {site: before[site] + 1}).values())
            for before, site in itertools.product(pods, sites)
            if admits(spread, before, site)
        }
    return [dict(zip(sites, layout, strict=True)) for layout in layouts]


class Rendering(unittest.TestCase):
    def test_every_variant_passes_the_linter(self):
        for flags in VARIANTS:
            self.assertIn("0 chart(s) failed", run("helm", "lint", "--strict", CHART, *flags))

    def test_the_chart_has_the_version_of_the_broker(self):
        chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
        self.assertEqual(chart["version"], chart["appVersion"])
        self.assertIn(f'\nversion = "{chart["version"]}"', (REPOSITORY / "Cargo.toml").read_text())

    def test_values_select_the_brokers_and_the_ensemble(self):
        for flags, sizes in zip(VARIANTS, [[3, 3], [5, 1, 5], [1], [3, 1]], strict=True):
            sets = [each["spec"] for each in of_kind("StatefulSet", render(*flags))]
            self.assertEqual([each["replicas"] for each in sets], sizes)
            self.assertEqual({each["podManagementPolicy"] for each in sets}, {"Parallel"})
            (broker,) = sets[0]["template"]["spec"]["containers"]
            self.assertEqual(broker["readinessProbe"]["httpGet"]["path"], "/readyz/copies")
            self.assertIn({"name": "BELLWETHER_LOGIN", "value": "required"}, broker["env"])

    def test_headless_services_name_pods_that_are_not_ready(self):
        specs = [service["spec"] for service in of_kind("Service", render())]
        headless = [spec["publishNotReadyAddresses"] for spec in specs if "clusterIP" in spec]
        self.assertEqual(headless, [True, True])

    def test_new_settings_restart_the_brokers_but_scaling_does_not(self):
        def pod(*flags):
            return of_kind("StatefulSet", render(*flags))[0]["spec"]["template"]

        self.assertEqual(pod(), pod("--set=replicas=5"))
        self.assertNotEqual(pod(), pod("--set=config=shards = 2"))

    def test_an_existing_secret_makes_the_rendering_repeatable(self):
        flag = "--set=auth.existingSecret=own"
        self.assertEqual(render(flag), render(flag))
        self.assertNotEqual(render(), render())

    def test_a_rendering_without_a_cluster_makes_the_generated_secret_immutable(self):
        secrets = of_kind("Secret", render())
        flags = {"cluster-id" in each["data"]: each.get("immutable") for each in secrets}
        self.assertEqual(flags, {True: True, False: None})

    def test_only_the_named_peers_may_read_the_metrics(self):
        def peers(*flags):
            rules = of_kind("NetworkPolicy", render(*flags))[0]["spec"]["ingress"]
            return [rule["from"] for rule in rules if {"port": 7420} in rule["ports"]]

        def namespace(label, value):
            return {"namespaceSelector": {"matchLabels": {label: value}}}

        both = [namespace("kubernetes.io/metadata.name", name) for name in ("shop", "monitoring")]
        self.assertEqual(peers(), [])
        self.assertEqual(peers("--set=monitoring.serviceMonitor=true"), [both])
        self.assertEqual(peers(ALL_OPTIONS), [[namespace("team", "monitoring")]])

    def test_the_package_holds_the_dashboard_and_rules_for_its_own_job(self):
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        run("helm", "package", CHART, "--destination", directory)
        objects = render(ALL_OPTIONS, chart=next(directory.glob("*.tgz")))
        dashboard = of_kind("ConfigMap", objects)[0]
        self.assertEqual(
            json.loads(dashboard["data"]["bellwether.json"]),
            json.loads((REPOSITORY / "deploy/grafana.json").read_text()),
        )
        (monitor,) = of_kind("ServiceMonitor", objects)
        job = monitor["spec"]["endpoints"][0]["relabelings"][0]["replacement"]
        (rules,) = of_kind("PrometheusRule", objects)
        self.assertEqual(set(re.findall(r'\bjob="(.*?)"', str(rules))), {job})
        (directory / "rules").write_text(json.dumps(rules["spec"]))
        # The chart adds the alert on backups.
        count = 1 + (REPOSITORY / "deploy/alerts.yml").read_text().count("- alert:")
        self.assertIn(
            f"{count} rules found", run("promtool", "check", "rules", directory / "rules")
        )

    def test_alerts_link_to_the_operators_copy_of_the_manual(self):
        for runbooks, backups in [
            ("https://mq.test/runbooks.html", "https://mq.test/operate/kubernetes-backups.html"),
            ("https://mq.test/runbooks", "https://mq.test/operate/kubernetes-backups"),
            ("http://git/docs/runbooks.md", "http://git/docs/operate/kubernetes-backups.md"),
            ("", "docs/operate/kubernetes-backups.md"),
        ]:
            with self.subTest(runbooks):
                urls = rendered_runbook_urls(runbooks)
                stale = urls.pop("BellwetherBackupStale")
                self.assertEqual(stale, f"{backups}#bellwetherbackupstale")
                page = runbooks or "docs/runbooks.md"
                self.assertEqual(urls, {alert: f"{page}#{alert.lower()}" for alert in urls})

    def test_the_manuals_command_gives_the_same_links_without_helm(self):
        page = (REPOSITORY / "docs/operate/monitoring.md").read_text()
        (script,) = re.findall(r"(?m)^sed '(.*?)'", page)
        rules = yaml.safe_load(run("sed", script, REPOSITORY / "deploy/alerts.yml"))
        expected = rendered_runbook_urls("https://docs.example/bellwether/runbooks.html")
        del expected["BellwetherBackupStale"]
        self.assertEqual(runbook_urls(rules["groups"]), expected)

    def test_rabbitmq_metrics_are_recorded_for_the_charts_job(self):
        (rules,) = of_kind("PrometheusRule", render("--set=monitoring.rabbitmqMetrics=true"))
        self.assertEqual(set(re.findall(r'\bjob="(.*?)"', str(rules))), {"shop/mq-bellwether"})

    def test_zookeeper_gets_the_kernel_settings_of_setup_on_request(self):
        self.assertNotIn("sysctls", str(render()))
        pods = pod_templates(render("--set=zookeeper.tcpSysctls=true"))
        found = [it for pod in pods for it in pod["spec"]["securityContext"].get("sysctls", [])]
        of_setup = (REPOSITORY / "cli/src/commands/setup/templates/sysctl.conf").read_text()
        self.assertCountEqual(
            [f"{it['name']} = {it['value']}" for it in found], re.findall("(?m)^net.*", of_setup)
        )

    def test_the_chart_has_no_links_for_a_copy_to_lose(self):
        self.assertEqual([path for path in CHART.rglob("*") if path.is_symlink()], [])

    def test_every_pod_gets_the_labels_and_annotations_but_keeps_its_selector(self):
        pods = [each["metadata"] for each in pod_templates(render(ALL_OPTIONS))]
        tiers = sorted(pod["labels"]["tier"] for pod in pods)
        self.assertEqual(tiers, ["messages"] * 4 + ["metadata"])
        for pod in pods:
            self.assertEqual(pod["annotations"]["team"], "messaging")
            self.assertEqual(pod["labels"]["app.kubernetes.io/name"], "bellwether")

    def test_tls_closes_the_plaintext_port_unless_it_is_asked_for(self):
        for values, ports in [
            ("tls.allowPlaintext=false", {7400, 5671}),
            ("tls.allowPlaintext=true", {7400, 5671, 5672}),
            ('config=amqp-plaintext-listen = "0.0.0.0:5673"', {7400, 5671, 5673}),
        ]:
            objects = render(f"--set=tls.secretName=tls,{values}")
            service = of_kind("Service", objects)[1]["spec"]
            self.assertEqual({each["port"] for each in service["ports"]}, ports)
            rule = of_kind("NetworkPolicy", objects)[0]["spec"]["ingress"][1]
            self.assertLessEqual(ports, {each["port"] for each in rule["ports"]})

    def test_the_ingress_admits_imports(self):
        (ingress,) = of_kind("Ingress", render("--set=ingress.enabled=true,ingress.host=mq.example"))
        annotations = ingress["metadata"]["annotations"]
        self.assertEqual(annotations["nginx.ingress.kubernetes.io/proxy-body-size"], "32m")

    def test_the_backup_alert_fires_without_a_recent_success(self):
        (rules,) = of_kind("PrometheusRule", render(ALL_OPTIONS))
        (rule,) = rules["spec"]["groups"][-1]["rules"]
        labels = f'{{namespace="shop", cronjob="{rules["metadata"]["name"]}-backup"}}'
        tests = []
        for hours, fires in [
            ({"created": 0, "status_last_successful_time": 5}, False),
            ({"created": 0, "status_last_successful_time": 3}, True),
            ({"created": 5}, False),
            ({"created": 3}, True),
            ({}, True),
        ]:
            series = [
                {"series": f"kube_cronjob_{name}{labels}", "values": f"{hour * 3600}+0x30"}
                for name, hour in hours.items()
            ]
            samples = [{"labels": "{}", "value": 1}] if fires else []
            query = {"expr": f"count({rule['expr']})", "eval_time": "30h", "exp_samples": samples}
            tests.append({"interval": "1h", "input_series": series, "promql_expr_test": [query]})
        file = Path(self.enterContext(tempfile.TemporaryDirectory())) / "tests"
        file.write_text(json.dumps({"tests": tests}))
        self.assertIn("SUCCESS", run("promtool", "test", "rules", file))

    def test_wrong_values_are_refused_by_name(self):
        for values, message in [
            ("replicaCount=5", "replicaCount"),
            ("replicas=0", "replicas"),
            ("auth=null", "missing property .auth|auth is required"),
            ("zookeeper.replicas=2", "zookeeper.replicas"),
            ("zookeeper.external=no-chroot:2181", "zookeeper.external"),
            ("persistence.size=20GB", "persistence.size"),
            ("standalone=true,zookeeper.external=zk/mq", "has no ZooKeeper"),
            ("tls.secretName=a,tls.issuerRef.name=b", "either tls.secretName"),
            ("ingress.enabled=true", "needs ingress.host"),
            ("backup.keep=0", "backup.keep"),
            ("monitoring.alerts=true", "needs monitoring.serviceMonitor"),
            ("monitoring.runbookUrl=docs.example/runbooks.html", "monitoring.runbookUrl"),
            ("monitoring.runbookUrl=https://docs.example/", "monitoring.runbookUrl"),
            (f"fullnameOverride={'a' * 43}", "at most 42"),
        ]:
            with self.subTest(values), self.assertRaisesRegex(RuntimeError, message):
                render(f"--set={values}")


class Sites(unittest.TestCase):
    def test_three_sites_each_run_brokers_and_zookeeper(self):
        brokers, zookeeper = of_kind("StatefulSet", render(THREE_SITES))
        self.assertEqual(reachable_layouts(brokers), [{"a": 1, "b": 1, "c": 1}])
        self.assertEqual(reachable_layouts(zookeeper), [{"a": 1, "b": 1, "c": 1}])
        self.assertEqual(site_settings(brokers), ("2", None))

    def test_two_sites_run_the_brokers_and_a_third_only_zookeeper(self):
        brokers, zookeeper = of_kind("StatefulSet", render(TWO_SITES))
        self.assertEqual(reachable_layouts(brokers), [{"a": 2, "b": 2}])
        self.assertEqual(reachable_layouts(zookeeper), [{"a": 1, "b": 1, "c": 1}])
        self.assertEqual(site_settings(brokers), ("2", "4"))

    def test_an_external_ensemble_needs_no_third_site(self):
        flag = "--set=racks.sites={a,b},replicas=4,zookeeper.external=zk/mq"
        (brokers,) = of_kind("StatefulSet", render(flag))
        self.assertEqual(reachable_layouts(brokers), [{"a": 2, "b": 2}])
        self.assertEqual(site_settings(brokers), ("2", "4"))

    def test_larger_clusters_are_even_and_restart_pods_while_a_site_is_down(self):
        for flag, replicas in itertools.product([THREE_SITES, TWO_SITES], [5, 6, 32]):
            objects = render(flag, f"--set=replicas={replicas},zookeeper.replicas=5")
            for owner in of_kind("StatefulSet", objects):
                layouts = reachable_layouts(owner)
                self.assertTrue(layouts)
                for layout in layouts:
                    self.assertLessEqual(max(layout.values()) - min(layout.values()), 1)
                    self.assert_survivors_restart(hard_spread(owner), layout)

    def assert_survivors_restart(self, spread, layout):
        for lost, survivor in itertools.permutations(layout, 2):
            pods = layout | {lost: 0, survivor: layout[survivor] - 1}
            self.assertTrue(admits(spread, pods, survivor))
            # An autoscaler may also delete the lost site's nodes.
            del pods[lost]
            self.assertTrue(admits(spread, pods, survivor))

    def test_sites_give_each_broker_the_rack_of_its_node(self):
        objects = render(THREE_SITES, "--set=racks.nodeLabel=site")
        brokers = of_kind("StatefulSet", objects)[0]
        pod = pod_spec(brokers)
        self.assertEqual(hard_spread(brokers)["topologyKey"], "site")
        self.assertIn({"name": "RACK_LABEL", "value": "site"}, pod["initContainers"][0]["env"])
        self.assertIn("--rack", pod["containers"][0]["command"][-1])
        self.assertEqual(len(of_kind("ClusterRoleBinding", objects)), 1)

    def test_racks_enabled_changes_nothing_beside_sites(self):
        flags = [TWO_SITES, "--set=auth.existingSecret=own"]
        self.assertEqual(render(*flags), render(*flags, "--set=racks.enabled=true"))

    def test_racks_alone_name_no_site_and_change_no_setting(self):
        brokers = of_kind("StatefulSet", render("--set=racks.enabled=true"))[0]
        self.assertEqual(hard_spread(brokers)["maxSkew"], 1)
        self.assertNotIn("minDomains", hard_spread(brokers))
        self.assertNotIn("nodeAffinity", pod_spec(brokers)["affinity"])
        self.assertEqual(site_settings(brokers), (None, None))

    def test_reused_values_may_lack_the_sites(self):
        flag = "--set=auth.existingSecret=own"
        missing = "--set=racks.sites=null,racks.zookeeperOnlySite=null"
        self.assertEqual(render(flag), render(flag, missing))

    def test_jobs_and_backups_are_tied_to_no_site(self):
        pods = pod_templates(render(TWO_SITES, "--set=backup.enabled=true"))
        placed = [
            pod["metadata"]["labels"]["app.kubernetes.io/component"]
            for pod in pods
            if ZONE in str(pod["spec"])
        ]
        self.assertEqual(placed, ["broker", "zookeeper"])

    def test_impossible_layouts_are_refused(self):
        for flag, values, message in [
            (THREE_SITES, "standalone=true", "runs in one site"),
            (THREE_SITES, "racks.sites={a}", "two or three sites, not 1"),
            (THREE_SITES, "racks.sites={a,b,c,d}", "two or three sites, not 4"),
            (THREE_SITES, "racks.sites={a,b,a}", "repeat a site"),
            (THREE_SITES, "racks.sites={a,b,c d}", "racks.sites"),
            (THREE_SITES, "racks.zookeeperOnlySite=d", "needs two racks.sites, not 3"),
            (THREE_SITES, "replicas=2", "at least 3 brokers"),
            (THREE_SITES, "replicas=4", "set replicas to 3 or 5"),
            (THREE_SITES, "zookeeper.replicas=1", "zookeeper.replicas to 3 or 5"),
            (THREE_SITES, "racks.nodeLabel=site,nodeSelector.site=a", "remove site from it"),
            (TWO_SITES, "racks.sites=null", "needs two racks.sites, not 0"),
            (TWO_SITES, "racks.zookeeperOnlySite=a", "repeat a site"),
            (TWO_SITES, "racks.zookeeperOnlySite=", "needs a third site"),
            (TWO_SITES, "replicas=3", "at least 4 brokers"),
            (TWO_SITES, "zookeeper.replicas=1", "zookeeper.replicas to 3 or 5"),
            (TWO_SITES, "zookeeper.external=zk/mq", "remove racks.zookeeperOnlySite"),
        ]:
            with self.subTest(values), self.assertRaisesRegex(RuntimeError, message):
                render(flag, f"--set={values}")
