//! Restores into a new cluster that requires logins. The commands of the runbook for a lost cluster
//! are taken from the manual.

use std::path::Path;

use bellwether_integration_tests::binary::bellwether;
use bellwether_integration_tests::broker::BrokerOptions;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::eventually::eventually;
use tokio::process::Command;

use super::login::connect;
use super::scenario::TIMEOUT;

const MANUAL: &str = include_str!("../../../../docs/operate/backups.md");
const ENSEMBLE: &str = "zk1:2181,zk2:2181,zk3:2181/bellwether";
const AUTH: &str = "bellwether:a-long-random-password";
const AS_ADMIN: &str = "export BELLWETHER_USER=admin BELLWETHER_PASSWORD_FILE=admin.password";

/// The administrator ends up with no more than a backup needs.
const POPULATE: &str = "
    bellwether vhost add empty
    for host in / shop; do
        bellwether user permit admin --vhost $host --configure '.*' --write '.*' --read '.*'
        bellwether queue declare orders --vhost $host
        bellwether policy set short orders --vhost $host --max-length 2
        bellwether publish --queue orders --vhost $host first second
        bellwether user permit admin --vhost $host --read '.*'
    done
    echo app | bellwether user add app
    bellwether user permit app --vhost shop --read orders
    bellwether cluster config set queues-max 1";

const DESCRIBE: &str = "
    bellwether vhost list
    for host in / shop; do
        bellwether backup now.json --users --vhost $host >/dev/null
        cat now.json
        rm now.json
    done";

/// The shell blocks in a section of the manual.
fn blocks(heading: &str) -> Vec<&'static str> {
    let section = MANUAL.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    section.split("```sh").skip(1).map(|rest| rest.split_once("```").unwrap().0).collect()
}

struct Site<'a> {
    cluster: Cluster,
    dir: &'a Path,
}

impl<'a> Site<'a> {
    /// Starts a cluster, and creates its first administrator as the runbook does.
    async fn found(dir: &'a Path, password: &str) -> Site<'a> {
        let mut options = BrokerOptions::default();
        options
            .arguments
            .extend(["--login", "required", "--zookeeper-auth", AUTH].map(str::to_owned));
        let cluster = Cluster::start_with(Setup { options, ..Setup::shared(3) }).await.unwrap();
        let site = Site { cluster, dir };
        std::fs::write(dir.join("admin.password"), password).unwrap();
        site.run(blocks("Restoring a lost cluster")[0]).await;
        site.log_in_with(password).await;
        site
    }

    async fn log_in_with(&self, password: &str) {
        std::fs::write(self.dir.join("admin.password"), password).unwrap();
        let login = async || Ok(connect(&self.cluster, "admin", password).await?);
        eventually("the password to be accepted", TIMEOUT, login).await.unwrap();
    }

    async fn run(&self, script: &str) -> String {
        let script = script.replace(ENSEMBLE, &self.cluster.zookeeper());
        let mut shell = Command::new("bash");
        shell.args(["-ec", &format!("bellwether() {{ \"$BINARY\" \"$@\"; }}\n{script}")]);
        shell.env("BINARY", bellwether().unwrap().canonicalize().unwrap());
        shell.env("BELLWETHER_CONNECT", self.cluster.addresses().join(","));
        shell.env("BELLWETHER_ZOOKEEPER_AUTH", AUTH).current_dir(self.dir).kill_on_drop(true);
        let output = tokio::time::timeout(2 * TIMEOUT, shell.output()).await.unwrap().unwrap();
        assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    async fn admin(&self, script: &str) -> String {
        self.run(&format!("{AS_ADMIN}\n{script}")).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_runbook_brings_back_a_lost_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let old = Site::found(dir.path(), "the old password").await;
    old.admin(POPULATE).await;
    let before = old.admin(DESCRIBE).await;
    old.run(&blocks("Backing up a cluster").concat()).await;
    drop(old);

    let new = Site::found(dir.path(), "the new password").await;
    let runbook = blocks("Restoring a lost cluster");
    let said = new.run(&runbook[1..3].concat()).await;
    for verb in ["would restore", "restored"] {
        assert!(
            said.contains(&format!("{verb} 3 virtual hosts, 2 users and 4 messages")),
            "{said}"
        );
    }
    new.log_in_with("the old password").await;
    assert_eq!(new.admin(&runbook[3..].concat()).await, "no link is stopped\n");
    assert_eq!(new.admin(DESCRIBE).await, before);
    let consume =
        "BELLWETHER_PASSWORD=app bellwether consume orders --count 2 --vhost shop --user app";
    assert_eq!(new.run(consume).await, "first\nsecond\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_administrator_restores_definitions_without_having_permissions() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::found(dir.path(), "a password").await;
    let script = "
        bellwether user permit admin --configure '.*' --write '.*' --read '.*'
        bellwether queue declare invoices
        bellwether backup --users saved.json";
    site.admin(script).await;
    drop(site);

    let site = Site::found(dir.path(), "a password").await;
    let users = site.admin("bellwether user list").await;
    let refused = r#"
        sed 's/"min_isr": 2/"min_isr": 9/' saved.json >invalid.json
        ! bellwether restore --users --replace invalid.json 2>&1"#;
    assert!(site.admin(refused).await.contains("the cluster would refuse"));
    assert_eq!(site.admin("bellwether user list").await, users, "it has kept the permissions");
    let said = site.admin("bellwether restore --users --replace saved.json").await;
    assert!(said.contains("1 queue,") && said.contains("1 user "), "{said}");
}
