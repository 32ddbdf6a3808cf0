//! Protocol conformance: an independent Python client, written only from
//! docs/reference/protocol.md, checks every broker of a real cluster against that page.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::users::user;
use tokio::process::Command;

/// The checks normally take seconds.
const TIMEOUT: Duration = Duration::from_mins(3);

#[tokio::test(flavor = "multi_thread")]
async fn every_broker_passes_the_python_conformance_checks() -> Result<()> {
    let cluster = Cluster::start_with(Setup::shared(3)).await?;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("python/conformance.py");
    let ensemble = ["--zookeeper", &cluster.zookeeper()];
    user(&[&["add", "python"][..], &ensemble[..]].concat(), Some("3.14 and more")).await?;
    let all = ["permit", "python", "--configure", ".*", "--write", ".*", "--read", ".*"];
    user(&[&all[..], &ensemble[..]].concat(), None).await?;
    for address in cluster.addresses() {
        let mut checks = Command::new("python3");
        checks.arg("-B").arg(&script).arg(&address).args(["python", "3.14 and more"]);
        checks.kill_on_drop(true);
        let done = tokio::time::timeout(TIMEOUT, checks.output())
            .await
            .with_context(|| format!("the checks of {address} did not end within {TIMEOUT:?}"))?
            .context("python3 could not be started; ./test.sh --all installs it")?;
        let stdout = String::from_utf8_lossy(&done.stdout);
        let stderr = String::from_utf8_lossy(&done.stderr);
        ensure!(
            done.status.success(),
            "{address} does not conform to docs/reference/protocol.md:\n{stdout}{stderr}"
        );
    }
    Ok(())
}
