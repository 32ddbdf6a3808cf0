//! Tests of outside logins against a provider whose answers the test sets.

mod passwordless;

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::SystemTime;

use async_trait::async_trait;
use bellwether_coordinator::users::UserRecord;
use bellwether_identity::{Grants, Identity, LOGIN_WAIT_MAX, Provider, ProviderKind};
use bellwether_protocol::names::{ExchangeName, RoutingKey, VirtualHost};
use bellwether_protocol::secret::{HashAlgorithm, PasswordHash};
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::*;
use crate::auth::Access;
use crate::auth::throttle::CONCURRENT_ATTEMPTS_MAX;

const HERE: Option<IpAddr> = Some(IpAddr::V4(Ipv4Addr::LOCALHOST));
const MINUTE: Duration = Duration::from_mins(1);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
enum Answer {
    Scope(&'static str),
    /// An acceptance after two seconds.
    Slow,
    Wrong,
    Down,
    Never,
}

struct Directory {
    answer: Mutex<Answer>,
    calls: AtomicUsize,
    uses_stored_permissions: AtomicBool,
}

#[async_trait]
impl Provider for Directory {
    fn kind(&self) -> ProviderKind {
        ProviderKind::Ldap
    }

    fn uses_stored_permissions(&self) -> bool {
        self.uses_stored_permissions.load(Ordering::Relaxed)
    }

    async fn authenticate(&self, user: &str, _: &str) -> Result<Identity, LoginError> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let answer = *self.answer.lock();
        let provider = self.kind();
        match answer {
            Answer::Scope(scope) => Ok(identity(provider, user, user, scope)),
            Answer::Slow => {
                sleep(Duration::from_secs(2)).await;
                Ok(identity(provider, user, user, "read:*/*"))
            }
            Answer::Wrong => Err(LoginError::WrongCredentials("wrong".to_owned())),
            Answer::Down => Err(LoginError::Unavailable { provider, detail: "down".to_owned() }),
            Answer::Never => std::future::pending().await,
        }
    }
}

fn identity(provider: ProviderKind, name: &str, subject: &str, scope: &str) -> Identity {
    Identity {
        service: None,
        provider,
        name: UserName::new(name).unwrap(),
        subject: subject.to_owned(),
        grants: Arc::new(Grants::parse([scope])),
        expires_at: SystemTime::now() + 60 * MINUTE,
        recheck_at: Some(Instant::now() + MINUTE),
    }
}

fn start(answer: Answer) -> (Arc<Login>, Arc<Directory>) {
    let directory = Arc::new(Directory {
        answer: answer.into(),
        calls: 0.into(),
        uses_stored_permissions: false.into(),
    });
    let providers = Providers::custom(vec![Arc::clone(&directory) as Arc<dyn Provider>]);
    let login = Login::new(true).with_providers(providers, HANDSHAKE_TIMEOUT, Arc::default());
    (Arc::new(login), directory)
}

/// One stored administrator with the password `pencil`.
fn stored(name: &str) -> Users {
    let secret = PasswordHash::of(HashAlgorithm::Sha256, *b"salt", "pencil").into();
    let record = UserRecord { secret, tags: vec!["administrator".into()], ..UserRecord::default() };
    only(name, record)
}

fn only(name: &str, record: UserRecord) -> Users {
    let name = UserName::new(name).unwrap();
    Users::new(1, HashMap::from([(name.clone(), Arc::new(User::new(name, record)))]), [0; 32])
}

fn token_user(name: &str, subject: &str, users: &Users) -> Result<User, String> {
    let identity = identity(ProviderKind::OAuth, name, subject, "read:*/*");
    User::from_identity(identity, OutsideCredentials::new("", "the-token"), users)
}

#[test]
fn an_outside_user_shares_nothing_with_a_stored_user_of_its_name() {
    let users = stored("admin");
    let name = UserName::new("admin").unwrap();
    let user = token_user("admin", "admin", &users).unwrap();
    assert_eq!((user.name.as_str(), user.principal().as_str()), ("oauth:admin", "oauth:admin"));
    assert!(!User::new(user.name.clone(), UserRecord::default()).is_same_login(&user));
    assert!(!format!("{user:?}").contains("the-token"));
    let access = Access::new(Some(Arc::new(user)), VirtualHost::default());
    assert!(!access.rights().sees_connections_of(Some(&name)));
    assert!(access.rights().may_close_connection_of(Some(&name)).is_err());
    assert!(token_user("admin", "admin", &stored("oauth:admin")).is_err());
}

#[test]
fn the_routing_key_of_a_scope_limits_the_default_exchange() {
    for (scope, queue, is_allowed) in [
        ("write:*/amq.default/ann.*", "ann.jobs", true),
        ("write:*/amq.default/ann.*", "bob.jobs", false),
        ("write:*/*/ann.*", "bob.jobs", false),
        ("write:*/amq.default", "bob.jobs", true),
    ] {
        let ann = identity(ProviderKind::OAuth, "ann", "ann", scope);
        let user = User::from_identity(ann, OutsideCredentials::new("", "x"), &stored("admin"));
        let access = Access::new(Some(Arc::new(user.unwrap())), VirtualHost::default());
        let key = RoutingKey::new(queue).unwrap();
        let result = access.rights().may_publish(&ExchangeName::default(), &key);
        assert_eq!(result.is_ok(), is_allowed, "{scope} {queue}");
    }
}

#[test]
fn subjects_with_one_name_have_different_principals() {
    let users = stored("admin");
    let of =
        |name: &str, subject: &str| token_user(name, subject, &users).unwrap().principal().clone();
    assert_eq!(of("ann", "1").as_str(), "oauth:ann#7a28311b4ec0a037");
    assert_ne!(of("ann", "1"), of("ann", "2"));
    assert_ne!(of("ann", "1"), of("ann#7a28311b4ec0a037", "ann#7a28311b4ec0a037"));
    let long = ["a", "b"].map(|last| "é".repeat(127) + last);
    assert_ne!(of(&long[0], &long[0]), of(&long[1], &long[1]));
}

#[tokio::test(start_paused = true)]
async fn a_hung_directory_delays_no_stored_user() {
    const ATTEMPTS: usize = 200;
    let (login, directory) = start(Answer::Never);
    let users = Arc::new(stored("admin"));
    let attempt = |_| {
        let login = Arc::clone(&login);
        let users = Arc::clone(&users);
        tokio::spawn(async move { login.authenticate(&users, HERE, "ann", "secret").await })
    };
    let attempts: Vec<_> = (0..ATTEMPTS).map(attempt).collect();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(directory.calls.load(Ordering::Relaxed), CONCURRENT_ATTEMPTS_MAX as usize);
    login.authenticate(&users, HERE, "admin", "pencil").now_or_never().unwrap().unwrap();
    for attempt in attempts {
        assert!(matches!(attempt.await.unwrap(), Err(PasswordError::ProviderDown(_))));
    }
    assert_eq!(login.outside.metrics.identity_provider_failures.get(), ATTEMPTS as u64);
}

#[tokio::test(start_paused = true)]
async fn a_fleet_behind_one_address_waits_for_a_slow_directory() {
    let (login, _) = start(Answer::Slow);
    let users = stored("admin");
    let attempt =
        |_| login.authenticate_within(LOGIN_WAIT_MAX, &users, HERE.into(), "ann", "secret");
    for result in futures::future::join_all((0..400).map(attempt)).await {
        result.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_passwords_are_throttled_but_outages_are_not() {
    for (answer, is_delayed) in [(Answer::Down, false), (Answer::Wrong, true)] {
        let (login, _) = start(answer);
        let users = stored("admin");
        let began = Instant::now();
        for (guess, name) in ["ann", "Ann", "ANN", " ann", "anN"].into_iter().enumerate() {
            login.authenticate(&users, None, name, &format!("guess {guess}")).await.unwrap_err();
        }
        assert_eq!(Instant::now() > began, is_delayed);
    }
}

#[tokio::test(start_paused = true)]
async fn an_open_login_outlasts_an_outage_and_follows_the_directory() {
    let (login, directory) = start(Answer::Scope("read:*/*"));
    let users = stored("admin");
    let user = login.authenticate(&users, HERE, "ann", "secret").await.unwrap();
    let mut proof = login.proof(&user, "secret");
    for answer in [Answer::Scope("read:*/*"), Answer::Down] {
        *directory.answer.lock() = answer;
        sleep(2 * MINUTE).await;
        assert!(!proof.has_changed());
    }
    *directory.answer.lock() = Answer::Scope("tag:monitoring");
    proof.changed().await;
    assert!(login.revalidate(&users, (&user, &mut proof), HERE).await.unwrap().sees_everything());
    assert!(!proof.has_changed());
    login.revalidate(&stored("ann"), (&user, &mut proof), HERE).await.unwrap_err();
    *directory.answer.lock() = Answer::Wrong;
    proof.changed().await;
    let ended = login.revalidate(&users, (&user, &mut proof), HERE).await;
    assert_eq!(ended.unwrap_err(), watch::WITHDRAWN);
}

#[tokio::test(start_paused = true)]
async fn the_directory_is_not_asked_for_a_closed_connection_or_a_refused_password() {
    let (login, directory) = start(Answer::Scope("read:*/*"));
    let users = stored("admin");
    let user = login.authenticate(&users, HERE, "ann", "secret").await.unwrap();
    drop(login.proof(&user, "secret"));
    sleep(3 * MINUTE).await;
    *directory.answer.lock() = Answer::Wrong;
    for _ in 0..3 {
        login.outside.recheck(&user).await.unwrap_err();
    }
    assert_eq!(directory.calls.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn an_expiry_is_noticed_before_its_timer_runs() {
    let (login, _) = start(Answer::Down);
    let users = stored("admin");
    let mut expired = identity(ProviderKind::Ldap, "ann", "ann", "read:*/*");
    expired.expires_at = SystemTime::UNIX_EPOCH;
    let user = Arc::new(
        User::from_identity(expired, OutsideCredentials::new("ann", "x"), &users).unwrap(),
    );
    let mut proof = login.proof(&user, "x");
    assert!(proof.has_changed());
    login.revalidate(&users, (&user, &mut proof), HERE).await.unwrap_err();
}
