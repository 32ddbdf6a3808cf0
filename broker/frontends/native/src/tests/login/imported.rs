//! Logins of users that came from RabbitMQ.

use bellwether_protocol::client::{AccountRequest, AccountUpdate};
use bellwether_protocol::secret::{HashAlgorithm, PasswordHash, Secret};

use super::*;

fn put(name: &str, secret: Secret, loopback_only: bool) -> UserChange {
    let mut update = AccountUpdate::new(user(name));
    (update.secret, update.loopback_only) = (Some(secret), Some(loopback_only));
    update.tags = Some(vec!["administrator".to_owned()]);
    UserChange::Put(update)
}

fn hash(password: &str) -> Secret {
    PasswordHash::of(HashAlgorithm::Sha512, *b"salt", password).into()
}

fn far_with_tls() -> Origin {
    Origin::tls(far().address.unwrap(), None)
}

async fn plain(world: &mut World, name: &str, password: &str) -> bool {
    world.start_login(PLAIN, format!("\0{name}\0{password}")).await;
    matches!(world.next().await, BrokerFrame::Welcome(_))
}

#[tokio::test]
async fn the_first_plain_login_adds_scram_keys_and_closes_nothing() {
    let mut world = World::locked(near()).await;
    // SASLprep turns the ligature into two letters, but RabbitMQ hashed it as it is.
    world.change("bob", put("bob", hash("\u{fb01}ne"), false)).await;
    let keys = |catalog: &bellwether_cluster::metadata::Catalog| {
        catalog.users().unwrap().credentials(&user("bob"), None)
    };
    assert!(keys(&world.test_broker.catalog).0.is_none(), "SCRAM treats the user as unknown");
    // A paused clock stands still during the derivation, however slow that is.
    tokio::time::pause();
    assert!(plain(&mut world, "bob", "\u{fb01}ne").await);
    tokio::time::resume();
    assert!(keys(&world.test_broker.catalog).0.is_some(), "the next login may use SCRAM");
    assert!(keys(&world.test_broker.catalog).1.verify_password(&Password::new("fine").unwrap()));
    world.done(Request::ListExchanges).await;
    world.change("bob", put("bob", hash("other"), false)).await;
    assert_eq!(world.goodbye().await.code, ErrorCode::LoginRefused);
}

#[tokio::test]
async fn a_wrong_password_and_a_user_without_one_are_refused() {
    for secret in [hash("other"), Secret::default()] {
        let mut world = World::locked(near()).await;
        world.change("bob", put("bob", secret, false)).await;
        assert!(!plain(&mut world, "bob", "pencil").await);
    }
}

#[tokio::test]
async fn a_loopback_only_user_is_unknown_elsewhere_with_every_mechanism() {
    let certificate = Some(named("guest"));
    for (origin, admitted) in [(near(), true), (far_with_tls(), false)] {
        for mechanism in [scram::MECHANISM, PLAIN, EXTERNAL] {
            let origin = Origin { certificate: certificate.clone(), ..origin.clone() };
            let mut world = World::locked(origin).await;
            let secret = Secret::new(Some(credentials("pencil")), hash("pencil").hash);
            world.change("guest", put("guest", secret, true)).await;
            let welcomed = match mechanism {
                scram::MECHANISM => world.scram("guest", "pencil").await.is_ok(),
                PLAIN => plain(&mut world, "guest", "pencil").await,
                _ => {
                    world.start_login(EXTERNAL, "").await;
                    matches!(world.next().await, BrokerFrame::Welcome(_))
                }
            };
            assert_eq!(welcomed, admitted, "{mechanism}");
        }
    }
}

#[tokio::test]
async fn secrets_are_not_sent_to_another_machine_without_tls() {
    let mut world = World::locked(far()).await;
    world.change("alice", UserChange::SetTags([UserTag::Administrator].into())).await;
    world.scram("alice", "pencil").await.unwrap();
    let list = |secrets| Request::Accounts(AccountRequest::ListAccounts { after: None, secrets });
    let own = Request::Accounts(AccountRequest::GetAccount { user: None, secrets: true });
    for request in [list(true), own] {
        assert!(world.refused(request).await.message.contains("without TLS"));
    }
    assert!(format!("{:?}", world.done(list(false)).await).contains("secret: None"));
}
