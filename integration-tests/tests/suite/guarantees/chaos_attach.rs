//! `chaos --attach`: the chaos tool runs against a cluster that it did not start.

use std::time::Duration;

use bellwether_integration_tests::eventually::eventually;
use tokio::process::Command;

use super::scenario::Scenario;

/// Allows for a three-second run, its one fault and the recovery on a busy machine.
const RUN_TIMEOUT: Duration = Duration::from_mins(2);

#[tokio::test(flavor = "multi_thread")]
async fn chaos_attaches_to_an_existing_cluster_and_cleans_up() {
    let scenario = Scenario::start().await;
    scenario.queue("of-somebody-else").await;
    let dir = tempfile::tempdir().unwrap();
    let (evidence, page) = (dir.path().join("evidence"), dir.path().join("chaos.html"));
    // This seed drains a broker for a second or two.
    let mut chaos = Command::new(env!("CARGO_BIN_EXE_chaos"));
    chaos
        .args(["--attach", &scenario.cluster.addresses().join(",")])
        .args(["--faults", "drain", "--seed", "7", "--minutes", "0.05", "--rate", "50"])
        .arg("--folder")
        .arg(&evidence)
        .arg("--report")
        .arg(&page)
        .kill_on_drop(true);
    let run = tokio::time::timeout(RUN_TIMEOUT, chaos.output()).await.unwrap().unwrap();
    let text = String::from_utf8_lossy(&run.stdout);
    assert_eq!(run.status.code(), Some(0), "{text}\n{}", String::from_utf8_lossy(&run.stderr));

    let report: serde_json::Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
    assert_eq!((&report["ok"], &report["faults"][0]["fault"]), (&true.into(), &"drain".into()));
    let counted = |what: &str| report[what].as_u64().unwrap();
    assert!(counted("confirmed") > 100, "{report}");
    assert!(counted("settled") >= counted("confirmed"), "{report}");
    assert!(std::fs::read_to_string(&page).unwrap().contains("every promise kept"));

    assert!(!evidence.exists(), "a clean run left its evidence directory");
    let client = scenario.driver.client();
    let queues: Vec<String> =
        client.queues().await.unwrap().iter().map(|queue| queue.name.to_string()).collect();
    assert_eq!(queues, ["of-somebody-else"]);
    let exchanges = client.exchanges().await.unwrap();
    assert!(!exchanges.iter().any(|one| one.name.as_str().starts_with("chaos")), "{exchanges:?}");
    let brokers = client.cluster_status().await.unwrap().brokers;
    assert!(brokers.iter().all(|broker| broker.drain.is_none()), "{brokers:?}");
}

/// Asks for a fault, in a run that ends before it. Returns the exit code and output.
async fn run_without_effect(attach: &str) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().unwrap();
    let mut chaos = Command::new(env!("CARGO_BIN_EXE_chaos"));
    chaos.args(["--attach", attach, "--fault-command", "true", "--minutes", "0", "--rate", "20"]);
    chaos.env("BELLWETHER_VHOST", "chaos").current_dir(&dir).kill_on_drop(true);
    let run = tokio::time::timeout(RUN_TIMEOUT, chaos.output()).await.unwrap().unwrap();
    (run.status.code(), String::from_utf8_lossy(&[run.stdout, run.stderr].concat()).into_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_without_a_failover_fails_and_a_degraded_cluster_is_spared() {
    let mut scenario = Scenario::start().await;
    scenario.queue("of-somebody-else").await;
    let url = format!("bellwether://{}", scenario.cluster.addresses().join(","));
    let (code, said) = run_without_effect(&url).await;
    assert!(code == Some(1) && said.contains("--allow-untested"), "{said}");
    assert!(said.contains(r#""ok":false"#), "{said}");

    scenario.cluster.brokers()[2].kill().unwrap();
    eventually("an under-replicated queue", RUN_TIMEOUT, async || {
        let status = scenario.driver.client().cluster_status().await?;
        anyhow::ensure!(status.queues_under_replicated > 0, "{status:?}");
        Ok(())
    })
    .await
    .unwrap();
    let (code, said) = run_without_effect(&format!("{url}/%2F")).await;
    assert!(code == Some(1) && said.contains("--allow-degraded"), "{said}");
}

#[tokio::test]
async fn a_mistyped_flag_is_no_violation() {
    let run = Command::new(env!("CARGO_BIN_EXE_chaos")).arg("--minuets").output().await.unwrap();
    assert_eq!(run.status.code(), Some(1));
}
