//! Logins and permissions on three brokers, with an ensemble whose znodes only brokers may read.

use std::time::Duration;

use bellwether_client::admin::{Password, Permissions, UserError, UserName};
use bellwether_client::{
    Client, ConnectError, Consumer, ErrorCode, Outcome, PublishError, QueryError, VirtualHost,
};
use bellwether_coordinator::coordinator::{Connector, Path, ReadError};
use bellwether_coordinator::zookeeper::{Digest, Login, ZooKeeperConfig, ZooKeeperConnector};
use bellwether_integration_tests::broker::BrokerOptions;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::users::{run_as, user};

use super::scenario::{TIMEOUT, body, number};

const AUTH: (&str, &str) = ("brokers", "for-this-test");

/// Three brokers that require a login, and an administrator `root` without permissions on queues.
pub(super) struct AuthCluster {
    pub cluster: Cluster,
    pub root: Client,
}

fn name(user: &str) -> UserName {
    UserName::new(user).unwrap()
}

pub(super) fn permissions(configure: &str, write: &str, read: &str) -> Permissions {
    let of = |pattern: &str| pattern.to_owned();
    Permissions { configure: of(configure), write: of(write), read: of(read) }
}

pub(super) async fn connect(
    cluster: &Cluster,
    user: &str,
    password: &str,
) -> Result<Client, ConnectError> {
    let builder = Client::builder().name(user).login(user, password).deadline(TIMEOUT);
    builder.connect(cluster.addresses()).await
}

impl AuthCluster {
    async fn start() -> AuthCluster {
        AuthCluster::with_binary(None).await
    }

    /// Starts brokers from `binary`, or from the binary under test if it is `None`.
    pub async fn with_binary(binary: Option<std::path::PathBuf>) -> AuthCluster {
        let options = BrokerOptions { binary, ..BrokerOptions::default() };
        AuthCluster::set_up(Setup { options, ..Setup::shared(3) }).await
    }

    /// Starts the cluster that `setup` describes, with the login flags added.
    pub async fn set_up(mut setup: Setup) -> AuthCluster {
        let auth = format!("{}:{}", AUTH.0, AUTH.1);
        let flags = ["--login", "required", "--zookeeper-auth", &auth, "--leader-settle", "10m"];
        setup.options.arguments.extend(flags.map(str::to_owned));
        let cluster = Cluster::start_with(setup).await.unwrap();
        let ensemble = ["--zookeeper", &cluster.zookeeper(), "--zookeeper-auth", &auth];
        let add = [&["add", "root", "--tag", "administrator"][..], &ensemble[..]].concat();
        user(&add, Some("the first")).await.unwrap();
        let listed = user(&[&["list"][..], &ensemble[..]].concat(), None).await.unwrap();
        assert!(listed.contains("root") && listed.contains("administrator"), "{listed}");
        let root = eventually("root to be known", TIMEOUT, async || {
            Ok(connect(&cluster, "root", "the first").await?)
        });
        let root = root.await.unwrap();
        AuthCluster { cluster, root }
    }

    /// Adds a user through a broker and returns its client. The password equals the name.
    pub async fn add_user(&self, user: &str, granted: Permissions) -> Client {
        let password = Password::new(user).unwrap();
        self.root.add_user(&name(user), &password, vec![]).await.unwrap();
        self.permit(user, granted).await;
        // Other brokers learn of the user a moment later.
        let known = eventually("the user to be known everywhere", TIMEOUT, async || {
            Ok(connect(&self.cluster, user, user).await?)
        });
        known.await.unwrap()
    }

    async fn permit(&self, user: &str, granted: Permissions) {
        let host = VirtualHost::default();
        self.root.set_permissions(&name(user), &host, Some(granted)).await.unwrap();
    }
}

pub(super) async fn take(consumer: &mut Consumer) -> u64 {
    let delivery =
        tokio::time::timeout(TIMEOUT, consumer.next()).await.expect("a delivery arrives in time");
    let delivery = delivery.expect("the consumer stays attached").unwrap();
    let taken = number(delivery.body());
    delivery.ack().await.unwrap();
    taken
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_logins_are_refused_and_administration_needs_the_administrator_tag() {
    let fixture = AuthCluster::start().await;
    let anybody = Client::builder().deadline(TIMEOUT).connect(fixture.cluster.addresses()).await;
    let Err(ConnectError::Refused { code, .. }) = anybody else { panic!("{anybody:?}") };
    assert_eq!(code, ErrorCode::LoginRequired);
    let refused =
        async |user: &str, password: &str| match connect(&fixture.cluster, user, password).await {
            Err(ConnectError::Refused { code, message, .. }) => (code, message),
            other => panic!("{other:?}"),
        };
    let wrong = refused("root", "the second").await;
    assert_eq!(wrong.0, ErrorCode::LoginRefused);
    assert_eq!(refused("nobody", "the first").await, wrong);

    let bob = fixture.add_user("bob", permissions(".*", ".*", ".*")).await;
    assert!(matches!(
        bob.users().await,
        Err(QueryError::Refused { code: ErrorCode::AccessRefused, .. })
    ));
    let raise = bob.set_permissions(&name("bob"), &VirtualHost::default(), None).await;
    assert!(matches!(raise, Err(UserError::AccessRefused { .. })), "{raise:?}");
    let status = bob.cluster_status().await;
    assert!(matches!(status, Err(QueryError::Refused { .. })), "{status:?}");
    fixture.root.cluster_status().await.unwrap();
    assert!(fixture.root.declare("orders").await.is_err(), "administrators have no other right");
    fixture.root.delete_user(&name("bob"), false).await.unwrap();
    let gone = eventually("bob to be gone everywhere", TIMEOUT, async || {
        match connect(&fixture.cluster, "bob", "bob").await {
            Err(ConnectError::Refused { code: ErrorCode::LoginRefused, .. }) => Ok(()),
            other => anyhow::bail!("{other:?}"),
        }
    });
    gone.await.unwrap();
}

/// Listings must work for a user without a tag, who may not read cluster-wide state. An
/// administrator who deletes itself must get a definite answer (G11).
#[tokio::test(flavor = "multi_thread")]
async fn untagged_user_lists_its_own_queues_and_an_administrator_can_delete_itself() {
    let fixture = AuthCluster::start().await;
    let bob = fixture.add_user("bob", permissions("bob-.*", "bob-.*", "bob-.*")).await;
    bob.declare("bob-1").await.unwrap();
    let addresses = fixture.cluster.addresses();
    let run = async |who: (&str, &str), arguments: &[&str]| {
        run_as(who, &addresses, arguments).await.unwrap()
    };
    let bob = ("bob", "bob");
    for command in
        [&["queue", "list"][..], &["queue", "describe", "bob-1"], &["queue", "explain", "bob-1"]]
    {
        let (done, output) = run(bob, command).await;
        assert!(done && output.contains("bob-1"), "{command:?}: {output}");
    }
    let (done, output) = run(bob, &["exchange", "list"]).await;
    assert!(done && output.contains("(default)"), "{output}");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("all.json");
    let (done, output) = run(bob, &["backup", file.to_str().unwrap()]).await;
    assert!(!done && output.contains("bellwether user tags bob monitoring"), "{output}");
    assert!(!file.exists(), "a failed backup left a file");

    let root = ("root", "the first");
    let (done, output) = run(root, &["user", "delete", "root"]).await;
    assert!(!done && output.contains("last administrator"), "{output}");
    let (done, output) = run(root, &["user", "tags", "bob", "--tag", "administrator"]).await;
    assert!(done && output.contains("bob now has these tags: administrator"), "{output}");
    // The broker that is asked may learn of the other administrator a moment later.
    let gone = eventually("root to be deleted", TIMEOUT, async || {
        let (done, output) = run(root, &["user", "delete", "root"]).await;
        anyhow::ensure!(done && output.contains("user root is deleted"), "{output}");
        Ok(())
    });
    gone.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_permission_stops_only_that_user_and_loses_nothing() {
    let fixture = AuthCluster::start().await;
    let bob = fixture.add_user("bob", permissions(".*", ".*", ".*")).await;
    for queue in ["orders", "alerts"] {
        bob.declare(queue).await.unwrap();
        wait_until_replicated(&bob, queue).await;
    }
    let alice = fixture.add_user("alice", permissions("", "orders", "alerts")).await;
    assert!(alice.declare("mine").await.is_err(), "alice declared without the permission");
    let alice_producer = alice.producer().to_queue("orders").start().await.unwrap();
    let bob_producer = bob.producer().to_queue("orders").start().await.unwrap();
    let alerts = bob.producer().to_queue("alerts").start().await.unwrap();
    let mut listening = alice.consumer("alerts").start().await.unwrap();
    alerts.send_and_confirm(body(0)).await.unwrap();
    assert_eq!(take(&mut listening).await, 0);

    let mut confirmed = Vec::new();
    let mut refused = None;
    for round in 0_u64.. {
        // Alice publishes odd numbers, and Bob even ones.
        let (one, other) = tokio::join!(
            alice_producer.send_and_confirm(body(2 * round + 1)),
            bob_producer.send_and_confirm(body(2 * round)),
        );
        other.expect("bob's publishes are still confirmed");
        confirmed.push(2 * round);
        match one {
            Ok(_) => confirmed.push(2 * round + 1),
            Err(error) => {
                refused = Some(error);
                if round > 40 {
                    break;
                }
            }
        }
        if round == 20 {
            fixture.permit("alice", permissions("", "", "")).await;
        }
    }
    let refused = refused.expect("alice's publish was refused");
    assert_eq!(refused.outcome(), Outcome::NotDone, "{refused}");
    assert!(
        matches!(refused, PublishError::Refused { code: ErrorCode::AccessRefused, .. }),
        "{refused}"
    );
    alerts.send_and_confirm(body(1)).await.unwrap();
    let ended =
        tokio::time::timeout(TIMEOUT, listening.next()).await.expect("the consumer ends in time");
    let error =
        ended.expect("the consumer reports an error").expect_err("nothing is delivered any more");
    assert!(error.to_string().contains("may not read"), "{error}");

    let mut orders = bob.consumer("orders").start().await.unwrap();
    let mut taken = Vec::new();
    for _ in 0..confirmed.len() {
        taken.push(take(&mut orders).await);
    }
    taken.sort_unstable();
    confirmed.sort_unstable();
    assert_eq!(taken, confirmed, "the queue must hold exactly the confirmed messages");
    let counts = bob.describe("alerts").await.unwrap().counts;
    assert_eq!(counts.ready, 1, "the undelivered message must stay ready");
}

pub(super) async fn wait_until_replicated(client: &Client, queue: &str) {
    let replicated = eventually("the queue to be fully replicated", TIMEOUT, async || {
        let seen = client.describe(queue).await?.queue;
        anyhow::ensure!(seen.leader.is_some() && seen.in_sync.len() == 3, "{seen:?}");
        Ok(())
    });
    replicated.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn digest_login_protects_every_znode_that_brokers_create() {
    let fixture = AuthCluster::start().await;
    let bob = fixture.add_user("bob", permissions(".*", ".*", ".*")).await;
    bob.declare("orders").await.unwrap();
    bob.declare_exchange("events", bellwether_client::ExchangeKind::Fanout).await.unwrap();
    bob.bind("events", "orders", "").await.unwrap();
    bob.declare("gone").await.unwrap();
    wait_until_replicated(&bob, "gone").await;
    bob.delete("gone").await.unwrap();

    let config =
        || ZooKeeperConfig::new(&fixture.cluster.zookeeper(), Duration::from_secs(10)).unwrap();
    let digest = Digest { user: AUTH.0.to_owned(), password: AUTH.1.to_owned() };
    let authorized = ZooKeeperConnector::new(config().with_login(Login::Digest(digest)))
        .connect()
        .await
        .unwrap();
    let anonymous = ZooKeeperConnector::new(config()).connect().await.unwrap();
    let elected = eventually("a controller", TIMEOUT, async || {
        anyhow::ensure!(authorized.read(&Path("/controller".to_owned())).await?.is_some());
        Ok(())
    });
    elected.await.unwrap();
    authorized.sync().await.unwrap();
    anonymous.sync().await.unwrap();
    let (mut open, mut seen) = (vec![Path("/".to_owned())], Vec::new());
    while let Some(path) = open.pop() {
        let children = authorized.children(&path).await.unwrap();
        open.extend(children.iter().map(|child| path.child(child)));
        let read = anonymous.read(&path).await;
        // A node that was deleted meanwhile reads as absent.
        assert!(matches!(read, Err(ReadError::Denied(_)) | Ok(None)), "{path}: {read:?}");
        if read.is_err() {
            seen.push(path.0);
        }
    }
    for dir in ["/users/bob", "/users/root", "/login", "/cluster", "/exchanges/", "/bindings/"] {
        assert!(seen.iter().any(|path| path.starts_with(dir)), "{dir}: {seen:?}");
    }
    for dir in ["/brokers/live/", "/brokers/ids/", "/controller", "/queues/", "/deleted/"] {
        assert!(seen.iter().any(|path| path.starts_with(dir)), "{dir}: {seen:?}");
    }
    for session in [authorized, anonymous] {
        session.close().await.unwrap();
    }
}
