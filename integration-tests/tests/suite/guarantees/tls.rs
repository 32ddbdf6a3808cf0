//! A cluster with TLS on every connection: to clients, between brokers, and to ZooKeeper.

use std::time::Duration;

use bellwether_client::admin::{Password, UserName, UserTag};
use bellwether_client::{Client, ConnectError, TlsOptions};
use bellwether_integration_tests::broker::BrokerOptions;
use bellwether_integration_tests::certificates::{A_DAY, Certificates};
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::users::user;

use super::scenario::{Scenario, TIMEOUT, assert_no_client_errors};

pub(super) fn setup(certificates: &Certificates, more: &[&str]) -> Setup {
    let mut arguments = certificates.flags();
    arguments.extend(more.iter().map(|flag| (*flag).to_owned()));
    Setup {
        options: BrokerOptions { arguments, ..BrokerOptions::default() },
        tls: Some(certificates.client()),
        zookeeper_tls: Some((certificates.path("zookeeper.pem"), certificates.path("ca.crt"))),
        servers: 1,
        ..Setup::default()
    }
}

async fn start_with_tls(certificates: &Certificates) -> Scenario {
    Scenario::set_up(setup(certificates, &[])).await
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_leader_loses_no_confirmed_message_with_tls_on_every_port() {
    let certificates = Certificates::for_brokers(3).unwrap();
    let mut scenario = start_with_tls(&certificates).await;
    scenario.queue("orders").await;
    let confirmed = scenario.publish("orders", 2_000).await;
    let killed = scenario.cluster.kill_leader_of("orders").await.unwrap();
    scenario.wait_for_new_leader("orders", killed).await;
    assert_eq!(scenario.drain("orders").await, confirmed);
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_reload_drops_no_connection_and_ignores_an_invalid_file() {
    let certificates = Certificates::for_brokers(3).unwrap();
    let mut scenario = start_with_tls(&certificates).await;
    let load = scenario.start_load("orders", 500).await;
    let opened = async |scenario: &mut Scenario| {
        let mut sum = 0.0;
        for broker in scenario.cluster.brokers() {
            sum += broker.metric("bellwether_client_connections_opened_total").await.unwrap();
        }
        sum
    };
    let addresses = scenario.cluster.addresses();
    let mut before = Vec::new();
    for address in &addresses {
        before.push(certificates.serial_at(address).await.unwrap());
    }
    let links = opened(&mut scenario).await;

    for broker in 1..=3 {
        certificates.renew_broker(broker, A_DAY).unwrap();
    }
    for (address, before) in addresses.iter().zip(&before) {
        let renewed = eventually("the new certificate", TIMEOUT, async || {
            anyhow::ensure!(
                certificates.serial_at(address).await? != *before,
                "the old certificate is served"
            );
            Ok(())
        });
        renewed.await.unwrap();
    }
    load.wait_for_confirms(500).await;
    assert_eq!(opened(&mut scenario).await, links, "a client had to connect again");

    std::fs::write(certificates.path("broker-1.crt"), "no certificate").unwrap();
    let kept = certificates.serial_at(&addresses[0]).await.unwrap();
    let refused = eventually("the bad file to be noticed", TIMEOUT, async || {
        let failed = scenario.cluster.broker(1).metric("bellwether_tls_reload_failed").await?;
        anyhow::ensure!(failed == 1.0, "not yet");
        Ok(())
    });
    refused.await.unwrap();
    assert!(scenario.cluster.broker(1).logged().unwrap().contains("BEGIN CERTIFICATE"));
    assert_eq!(certificates.serial_at(&addresses[0]).await.unwrap(), kept);
    load.wait_for_confirms(500).await;
    assert_eq!(opened(&mut scenario).await, links, "a client had to connect again");
    assert_no_client_errors(&load.finish_clean().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn client_error_explains_each_tls_misconfiguration() {
    let certificates = Certificates::for_brokers(3).unwrap();
    let other_ca = Certificates::for_brokers(1).unwrap();
    let mut scenario = start_with_tls(&certificates).await;
    let address = scenario.cluster.broker(1).address();

    let plain = refused(&address, None).await;
    assert!(plain.contains("speaks TLS") && plain.contains("610"), "{plain}");
    let untrusting = refused(&address, Some(other_ca.client())).await;
    assert!(untrusting.contains("--tls-ca FILE"), "{untrusting}");
    let anonymous = refused(&address, Some(certificates.anonymous())).await;
    assert!(anonymous.contains("asks for a certificate"), "{anonymous}");
    let untrusted =
        certificates.anonymous().certificate(other_ca.path("test.crt"), other_ca.path("test.key"));
    let untrusted = refused(&address, Some(untrusted)).await;
    assert!(
        untrusted.contains("does not trust") || untrusted.contains("does not accept"),
        "{untrusted}"
    );
    let misnamed = certificates.client().server_name("elsewhere.example");
    let misnamed = refused(&address, Some(misnamed)).await;
    assert!(
        misnamed.contains("--tls-server-name") && misnamed.contains("elsewhere.example"),
        "{misnamed}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn required_login_needs_a_user_and_the_first_user_is_created_over_tls() {
    let certificates = Certificates::for_brokers(3).unwrap();
    let mut setup = setup(&certificates, &["--login", "required"]);
    // All brokers, and the `user` command, log in to ZooKeeper with the same certificate subject.
    let path = |name| certificates.path(name).display().to_string();
    let (ca, certificate, key) = (path("ca.crt"), path("test.crt"), path("test.key"));
    let arguments = &mut setup.options.arguments;
    arguments.retain(|flag| {
        !flag.starts_with("--zookeeper-tls-cert=") && !flag.starts_with("--zookeeper-tls-key=")
    });
    let at_zookeeper = [
        "--zookeeper-tls-cert",
        &certificate,
        "--zookeeper-tls-key",
        &key,
        "--zookeeper-auth",
        "certificate",
    ];
    arguments.extend(at_zookeeper.map(str::to_owned));
    let cluster = Cluster::start_with(setup).await.unwrap();
    let address = cluster.addresses()[0].clone();
    let anybody = refused(&address, Some(certificates.client())).await;
    assert!(anybody.contains("log in with") && anybody.contains("108"), "{anybody}");

    let add = ["add", "root", "--tag", "administrator", "--zookeeper", &cluster.zookeeper()];
    let add = [&add[..], &["--zookeeper-tls-ca", &ca], &at_zookeeper[..]].concat();
    user(&add, Some("the first")).await.unwrap();

    let root = eventually("root to be known", TIMEOUT, async || {
        let builder = Client::builder().tls(certificates.client()).login("root", "the first");
        Ok(builder.deadline(TIMEOUT).connect(cluster.addresses()).await?)
    });
    let root = root.await.unwrap();
    let users = root.users().await.unwrap();
    assert!(users.iter().any(|user| user.user.as_str() == "root"), "{users:?}");

    // A certificate works as a login once a user with its name exists.
    let by_certificate =
        || Client::builder().tls(certificates.client()).login_by_certificate().deadline(TIMEOUT);
    let unknown = by_certificate().connect(cluster.addresses()).await.unwrap_err();
    assert!(unknown.to_string().contains("107"), "{unknown}");
    let test = UserName::new("test").unwrap();
    let password = Password::new("not used").unwrap();
    root.add_user(&test, &password, vec![UserTag::Administrator]).await.unwrap();
    let known = eventually("the user to be known everywhere", TIMEOUT, async || {
        Ok(by_certificate().connect(cluster.addresses()).await?)
    });
    let users = known.await.unwrap().users().await.unwrap();
    assert_eq!(users.len(), 2, "{users:?}");
    let connect = cluster.addresses().join(",");
    let with = ["--connect", &connect, "--tls-ca", &ca, "--tls-cert", &certificate];
    let list = [&["list", "--external", "--tls-key", &key][..], &with[..]].concat();
    let listed = user(&list, None).await.unwrap();
    assert!(listed.contains("root") && listed.contains("test"), "{listed}");
}

/// The broker has no TLS, and the client expects it.
#[tokio::test(flavor = "multi_thread")]
async fn tls_client_reports_that_the_port_is_plaintext() {
    let certificates = Certificates::for_brokers(1).unwrap();
    let mut scenario = Scenario::start().await;
    let address = scenario.cluster.broker(1).address();
    let text = refused(&address, Some(certificates.client())).await;
    assert!(text.contains("does not answer in TLS"), "{text}");
    // A single client's failed handshake is not logged, but the metrics count it.
    let counted = eventually("the broker to count the failed handshake", TIMEOUT, async || {
        let failed =
            scenario.cluster.broker(1).metric("bellwether_handshakes_failed_total").await?;
        anyhow::ensure!(failed >= 1.0, "{failed}");
        Ok(())
    });
    counted.await.unwrap();
}

async fn refused(address: &str, tls: Option<TlsOptions>) -> String {
    let mut builder = Client::builder().deadline(Duration::from_secs(20));
    if let Some(tls) = tls {
        builder = builder.tls(tls);
    }
    match builder.connect([address]).await {
        Err(error @ (ConnectError::Insecure { .. } | ConnectError::Refused { .. })) => {
            error.to_string()
        }
        other => panic!("{other:?}"),
    }
}
