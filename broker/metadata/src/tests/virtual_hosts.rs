//! Adding and deleting virtual hosts, also while clients declare and other brokers lag.

use bellwether_coordinator::users::UserChange;
use bellwether_protocol::client::{
    AccountUpdate, Grant, Permissions, Policy, PolicyOptions, PutOutcome, VirtualHostOptions,
};
use bellwether_protocol::names::{PolicyName, UserName};

use super::*;

fn shop() -> VirtualHost {
    VirtualHost::new("shop").unwrap()
}

fn ann() -> UserName {
    UserName::new("ann").unwrap()
}

fn grant(host: VirtualHost) -> UserChange {
    let all = Permissions { configure: ".*".into(), write: ".*".into(), read: ".*".into() };
    UserChange::Grant(Grant::new(host, all))
}

async fn declare(world: &TestBroker, name: &str) -> QueueId {
    world.declarations.declare_queue(&shop(), &queue(name), options(1)).await.unwrap();
    world.catalog.queue_named(&shop(), &queue(name)).unwrap()
}

async fn step(world: &TestBroker) -> DeletionStep {
    world.declarations.continue_virtual_host_deletion(&shop()).await.unwrap()
}

async fn delete_queue(world: &TestBroker, name: &str, id: QueueId) {
    let (host, name) = (shop(), queue(name));
    let deleted = world.declarations.delete_queue(&host, &name, false, false);
    tokio::join!(deleted, allow_delete(world, id)).0.unwrap();
}

#[tokio::test]
async fn put_reports_its_effect_and_a_dry_run_changes_nothing() {
    let world = TestBroker::new().await;
    let mut described = VirtualHostOptions::default();
    described.description = "The shop".into();
    let put = async |options, dry_run| {
        world.declarations.put_virtual_host(&shop(), options, dry_run).await
    };
    assert_eq!(put(None, true).await, Ok(PutOutcome::Created));
    assert!(!world.catalog.virtual_host_exists(&shop()));
    assert_eq!(put(None, false).await, Ok(PutOutcome::Created));
    assert_eq!(put(Some(&described), false).await, Ok(PutOutcome::Updated));
    assert_eq!(put(Some(&described), false).await, Ok(PutOutcome::Unchanged));
    assert_eq!(put(None, false).await, Ok(PutOutcome::Unchanged));
    let mut invalid = described.clone();
    invalid.default_queue_type = Some("fast".into());
    assert_eq!(put(Some(&invalid), false).await.unwrap_err().code, ErrorCode::InvalidOption);

    let later = TestBroker::join(world.embedded.clone(), 2, Vec::new()).await;
    assert_eq!(later.catalog.virtual_host_names(), [host(), shop()].into());
    assert_eq!(later.catalog.describe_virtual_host(&shop(), |_| true).options, described);
}

#[tokio::test]
async fn queue_declared_during_host_deletion_is_deleted_and_a_recreated_host_is_empty() {
    let world = TestBroker::new().await;
    let (declarations, first) = (&world.declarations, declare(&world, "first").await);
    declarations.declare_exchange(&shop(), &exchange("e"), ExchangeKind::Fanout).await.unwrap();
    declarations.bind(&shop(), &bound("e", "first", "")).await.unwrap();
    let options = PolicyOptions { expires_ms: Some(60_000), ..PolicyOptions::default() };
    let name = PolicyName::new("p").unwrap();
    let policy = Policy { name, pattern: "x".into(), priority: 0, options };
    declarations.set_policy(&shop(), policy).await.unwrap();
    for change in [UserChange::Put(AccountUpdate::new(ann())), grant(shop()), grant(host())] {
        declarations.change_user(&ann(), &change, true).await.unwrap();
    }

    assert_eq!(declarations.begin_virtual_host_deletion(&shop()).await, Ok(true));
    let added = declarations.put_virtual_host(&shop(), None, false).await;
    assert_eq!(added.unwrap_err().code, ErrorCode::NotAllowed);
    let granted = declarations.change_user(&ann(), &grant(shop()), true).await;
    assert_eq!(granted.unwrap_err().code, ErrorCode::NotAllowed);
    assert_eq!(step(&world).await, DeletionStep::DeleteQueues(vec![(queue("first"), first)]));
    delete_queue(&world, "first", first).await;
    // This declaration arrives between the last listing of the queues and the last write.
    let late = declare(&world, "late").await;
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    assert_eq!(declarations.remove_directories(&shop(), deadline).await, Ok(false));
    assert_eq!(step(&world).await, DeletionStep::DeleteQueues(vec![(queue("late"), late)]));
    delete_queue(&world, "late", late).await;

    // Another broker finishes it.
    let other = TestBroker::join(world.embedded.clone(), 2, Vec::new()).await;
    assert!(other.catalog.is_being_deleted(&shop()));
    assert_eq!(step(&other).await, DeletionStep::Finished);
    let catalog = &other.catalog;
    let declarations = &other.declarations;
    assert_eq!(declarations.begin_virtual_host_deletion(&shop()).await, Ok(false));
    assert_eq!(declarations.put_virtual_host(&shop(), None, false).await, Ok(PutOutcome::Created));
    assert_eq!(catalog.describe_virtual_host(&shop(), |_| true).queues, 0);
    assert!(catalog.find_exchange(&shop(), &exchange("e")).is_none());
    assert!(catalog.policies(&shop()).is_empty() && catalog.bindings(&shop(), None).is_empty());
    let users = catalog.users().unwrap();
    assert_eq!(users.get(&ann()).unwrap().record.grants.keys().collect::<Vec<_>>(), [&host()]);
}

#[tokio::test]
async fn a_slow_deletion_does_not_touch_the_host_that_was_added_again() {
    let world = TestBroker::new().await;
    world.declarations.put_virtual_host(&shop(), None, false).await.unwrap();
    assert_eq!(world.declarations.begin_virtual_host_deletion(&shop()).await, Ok(true));
    assert_eq!(step(&world).await, DeletionStep::Finished);
    world.declarations.put_virtual_host(&shop(), None, false).await.unwrap();
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    assert_eq!(world.declarations.remove_directories(&shop(), deadline).await, Ok(false));
    let kept = declare(&world, "kept").await;
    assert_eq!(step(&world).await, DeletionStep::Finished);
    assert_eq!(world.catalog.queue_named(&shop(), &queue("kept")), Some(kept));
}

#[tokio::test]
async fn default_host_cannot_be_deleted() {
    let world = TestBroker::new().await;
    let declarations = &world.declarations;
    let refused = declarations.begin_virtual_host_deletion(&host()).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::NotAllowed);
}

#[tokio::test]
async fn slow_declaration_does_not_recreate_a_deleted_host() {
    let (world, host) = (TestBroker::new().await, shop());
    let catalog = &world.catalog;
    let declarations = &world.declarations;
    declarations.put_virtual_host(&host, None, false).await.unwrap();
    let name = [bellwether_coordinator::paths::name(&host, &queue("late"))];
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    let at_start = declarations.host_at_start(&host);
    assert_eq!(declarations.create_parents_in(at_start, &name, deadline).await, Ok(()));

    assert_eq!(declarations.begin_virtual_host_deletion(&host).await, Ok(true));
    assert_eq!(step(&world).await, DeletionStep::Finished);
    let refused = declarations.create_parents_in(at_start, &name, deadline).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::NotAllowed);
    assert!(!catalog.virtual_host_exists(&host));
}

/// G8: each request has begun when the deletion runs from start to end.
#[tokio::test]
async fn slow_policy_or_grant_does_not_recreate_a_deleted_host() {
    let world = TestBroker::new().await;
    let host = shop();
    let user = ann();
    let declarations = &world.declarations;
    declarations.put_virtual_host(&host, None, false).await.unwrap();
    let added = UserChange::Put(AccountUpdate::new(ann()));
    declarations.change_user(&user, &added, true).await.unwrap();
    let options = PolicyOptions { expires_ms: Some(60_000), ..PolicyOptions::default() };
    let name = PolicyName::new("p").unwrap();
    let policy = Policy { name, pattern: "x".into(), priority: 0, options };
    let grant = grant(shop());
    let mut setting = std::pin::pin!(declarations.set_policy(&host, policy));
    let mut granting = std::pin::pin!(declarations.change_user(&user, &grant, true));
    assert!(
        futures::poll!(&mut setting).is_pending() && futures::poll!(&mut granting).is_pending()
    );

    assert_eq!(declarations.begin_virtual_host_deletion(&host).await, Ok(true));
    assert_eq!(step(&world).await, DeletionStep::Finished);
    assert_eq!(setting.await.unwrap_err().code, ErrorCode::NotAllowed);
    assert_eq!(granting.await.unwrap_err().code, ErrorCode::NotAllowed);
    assert!(!world.catalog.virtual_host_exists(&host));
}
