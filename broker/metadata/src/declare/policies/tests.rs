//! The effect of policies, and policy changes on running brokers.

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueDefinition;
use bellwether_protocol::client::ApplyTo;
use bellwether_protocol::client::{ExchangeKind, Overflow, Response, RetryDelays};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::RoutingKey;
use bellwether_shard::shard::input::{QueueUpdate, ShardInput};

use super::*;
use crate::cache::policies::Policies;
use crate::test_support::{TestBroker, host, options, queue};

fn exchange(name: &str) -> ExchangeName {
    ExchangeName::new(name).unwrap()
}

fn policy(name: &str, pattern: &str, priority: i16, options: PolicyOptions) -> Policy {
    let (name, pattern) = (PolicyName::new(name).unwrap(), pattern.to_owned());
    Policy { name, pattern, priority, options }
}

fn at_most(messages: u64) -> PolicyOptions {
    let limits = QueueLimits { max_length: Some(messages), ..QueueLimits::default() };
    PolicyOptions { limits, ..PolicyOptions::default() }
}

fn dead_letters_to(name: &str) -> DeadLetters {
    DeadLetters { exchange: Some(exchange(name)), routing_key: None }
}

/// The effective definition of a queue declared with these options under the policy `given`.
fn under(limits: QueueLimits, dead_letters: DeadLetters, given: &PolicyOptions) -> QueueDefinition {
    let id = QueueId(uuid::Uuid::from_u128(1));
    let declared = bellwether_shard::shard::placeholder_definition(id);
    let mut policies = Policies::default();
    let record = PoliciesRecord {
        policies: vec![policy("p", ".*", 0, given.clone()).into()],
        ..PoliciesRecord::default()
    };
    policies.replace(&declared.virtual_host, Some(record));
    (*policies.queue(&Arc::new(QueueDefinition { limits, dead_letters, ..declared })).0).clone()
}

#[test]
fn smaller_limit_wins_and_declared_options_override_the_policy() {
    let none = QueueLimits::default();
    let given = QueueLimits {
        message_ttl_ms: Some(100),
        delivery_limit: Some(5),
        max_length: Some(10),
        max_bytes: Some(1_000),
        overflow: Overflow::RejectPublish,
        max_priority: Some(4),
        retries: Some(RetryDelays {
            first_ms: 100,
            factor_percent: 200,
            jitter_percent: 0,
            most_ms: 1_000,
        }),
    };
    let policy = PolicyOptions {
        limits: given,
        dead_letters: dead_letters_to("lost"),
        expires_ms: Some(2_000),
        alternate: None,
    };
    let all = under(none, DeadLetters::default(), &policy);
    assert_eq!((all.limits, all.lifetime.expires_ms), (given, Some(2_000)));
    assert_eq!(all.dead_letters, dead_letters_to("lost"));
    let own = QueueLimits { message_ttl_ms: Some(50), max_length: Some(20), ..none };
    let both = under(own, dead_letters_to("mine"), &policy);
    let expected = QueueLimits { message_ttl_ms: Some(50), ..given };
    assert_eq!((both.limits, both.dead_letters), (expected, dead_letters_to("mine")));
}

/// The same default applies when the queue is declared with a dead-letter exchange.
#[test]
fn dead_letter_exchange_from_a_policy_adds_a_delivery_limit_unless_disabled() {
    let policy = |delivery_limit| PolicyOptions {
        limits: QueueLimits { delivery_limit, ..QueueLimits::default() },
        dead_letters: dead_letters_to("lost"),
        ..PolicyOptions::default()
    };
    let limit = |own, given| {
        let own = QueueLimits { delivery_limit: own, ..QueueLimits::default() };
        under(own, DeadLetters::default(), &policy(given)).limits.delivery_limit
    };
    assert_eq!(limit(None, None), Some(20));
    assert_eq!(limit(None, Some(0)), Some(0));
    assert_eq!(limit(Some(3), Some(0)), Some(3));
    assert_eq!(limit(Some(30), None), Some(30));
}

#[test]
fn empty_or_invalid_policy_is_refused_with_the_allowed_values() {
    let zero = at_most(0);
    let nowhere = PolicyOptions {
        dead_letters: DeadLetters {
            exchange: None,
            routing_key: Some(RoutingKey::new("k").unwrap()),
        },
        ..PolicyOptions::default()
    };
    for (pattern, options, text) in [
        ("(", at_most(1), "pattern: \"(\" is not a valid pattern"),
        (".*", PolicyOptions::default(), "policy p sets no options"),
        (".*", zero, "max_length is 0; 1 to"),
        (".*", nowhere, "dead_letter_routing_key is \"k\", but there is no"),
    ] {
        let error = checked(policy("p", pattern, 0, options)).unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidOption);
        assert!(error.message.starts_with(text), "{}", error.message);
    }
}

#[test]
fn a_change_affects_only_the_names_that_its_old_or_new_pattern_matches() {
    let record = |pattern: &str| {
        let both =
            [policy("kept", "a|b|c", 0, at_most(1)), policy("edited", pattern, 1, at_most(2))];
        Some(PoliciesRecord { policies: both.map(Into::into).into(), ..PoliciesRecord::default() })
    };
    let mut policies = Policies::default();
    assert!(policies.replace(&host(), record("a")).includes("c"));
    let affected = policies.replace(&host(), record("b"));
    assert_eq!(["a", "b", "c"].map(|name| affected.includes(name)), [true, true, false]);
}

#[test]
fn a_virtual_host_takes_a_policy_for_each_of_a_thousand_services_until_its_document_is_full() {
    let service = |number: usize, source_bytes: usize| {
        let name = format!("service-{number:04}");
        let mut details = PolicyDetails::from(policy(&name, &name, 0, at_most(5)));
        details.source = Some("s".repeat(source_bytes));
        details
    };
    let add_to = |count: usize, source_bytes: usize| {
        let policies = (0..count).map(|number| service(number, source_bytes)).collect();
        let bytes = PoliciesRecord { policies, ..PoliciesRecord::default() }.to_bytes();
        let present = Document { bytes, version: Version(0), own_ephemeral: false };
        let change = Change::Set(Box::new(service(count, source_bytes)));
        change.to_write(paths::policies(&host()), Some(&present)).map(drop).map_err(|it| it.code)
    };
    assert_eq!(add_to(1_000, 500), Ok(()));
    assert_eq!(add_to(1_000, 1_000), Err(ErrorCode::LimitReached));
    assert_eq!(add_to(POLICIES_MAX, 0), Err(ErrorCode::LimitReached));
}

impl TestBroker {
    async fn sets(&self, name: &str, pattern: &str, priority: i16, options: PolicyOptions) {
        let policy = policy(name, pattern, priority, options);
        self.declarations.set_policy(&host(), policy).await.unwrap();
    }

    /// The queue's policy and its effective maximum length.
    fn policy_and_max_length(&self, queue: QueueId) -> (Option<String>, Option<u64>) {
        let summary = self.catalog.summary(queue).unwrap();
        (summary.policy.map(|name| name.to_string()), summary.limits.max_length)
    }
}

#[tokio::test]
async fn highest_priority_policy_applies_until_it_is_deleted() {
    let world = TestBroker::new().await;
    let id = world.declare("orders-eu").await;
    let other = world.declare("invoices").await;
    world.sets("all", ".*", 0, at_most(100)).await;
    world.sets("orders", "orders-.*", 1, at_most(500)).await;
    assert_eq!(world.policy_and_max_length(id), (Some("orders".to_owned()), Some(500)));
    assert_eq!(world.policy_and_max_length(other), (Some("all".to_owned()), Some(100)));
    let told = world.shard.next(|input| match input {
        ShardInput::Queues(news) => news.iter().find_map(|news| match news {
            QueueUpdate::State { definition, .. } if definition.limits.max_length == Some(500) => {
                Some(definition.queue)
            }
            _ => None,
        }),
        _ => None,
    });
    assert_eq!(told.await, id, "the queue's leader must be notified");
    // A redeclare with the original options succeeds, whatever the policy has changed.
    assert_eq!(world.declare("orders-eu").await, id);
    let (_, declared) = world.catalog.definitions(&host(), None, 10, |_| true).pop().unwrap();
    assert_eq!(
        declared.limits,
        QueueLimits::default(),
        "a backup must contain the declared limits"
    );
    for name in ["orders", "orders"] {
        world.declarations.delete_policy(&host(), &PolicyName::new(name).unwrap()).await.unwrap();
    }
    assert_eq!(world.policy_and_max_length(id), (Some("all".to_owned()), Some(100)));
    let names: Vec<_> = world.catalog.policies(&host()).into_iter().map(|one| one.name).collect();
    assert_eq!(names, [PolicyName::new("all").unwrap()]);
}

#[tokio::test]
async fn policy_applies_to_a_queue_declared_later_on_another_broker() {
    let one = TestBroker::new().await;
    one.sets("all", ".*", 0, at_most(100)).await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    match two.declarations.declare_queue(&host(), &queue("q"), options(1)).await.unwrap() {
        Response::Declared { queue, .. } => assert_eq!(queue.limits.max_length, Some(100)),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn policy_sets_the_alternate_of_every_exchange_except_the_alternate_itself() {
    let world = TestBroker::new().await;
    for name in ["events", "lost"] {
        world
            .declarations
            .declare_exchange(&host(), &exchange(name), ExchangeKind::Fanout)
            .await
            .unwrap();
    }
    let given = PolicyOptions { alternate: Some(exchange("lost")), ..PolicyOptions::default() };
    world.sets("rest", ".*", 0, given).await;
    let exchanges = world.catalog.exchanges(&host());
    assert!(
        exchanges.iter().all(|one| one.options.alternate.is_none()),
        "the declared options must have no alternate"
    );
    let alternates: Vec<_> = exchanges.iter().map(|one| one.in_force().alternate).collect();
    assert_eq!(
        alternates,
        [None, Some(exchange("lost")), None],
        "alternates of the default exchange, events and lost"
    );
}

#[tokio::test]
async fn a_policy_with_a_target_hides_lower_ones_even_without_options() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    world.sets("short", ".*", 0, at_most(100)).await;
    let put = async |apply_to, dry_run| {
        let mut details = PolicyDetails::from(policy("ha", ".*", 1, PolicyOptions::default()));
        details.apply_to = Some(apply_to);
        world.declarations.put_policy(&host(), details, dry_run).await.unwrap()
    };
    let (short, hidden) = ((Some("short".to_owned()), Some(100)), (Some("ha".to_owned()), None));
    assert_eq!(
        (put(ApplyTo::All, true).await, world.policy_and_max_length(id)),
        (PutOutcome::Created, short.clone())
    );
    assert_eq!(put(ApplyTo::All, false).await, PutOutcome::Created);
    assert_eq!(put(ApplyTo::All, false).await, PutOutcome::Unchanged);
    assert_eq!(world.policy_and_max_length(id), hidden);
    for (apply_to, expected) in [
        (ApplyTo::Exchanges, &short),
        (ApplyTo::ClassicQueues, &hidden),
        (ApplyTo::QuorumQueues, &short),
    ] {
        assert_eq!(put(apply_to, false).await, PutOutcome::Updated);
        assert_eq!(world.policy_and_max_length(id), *expected, "{apply_to:?}");
    }
    let mut quorum = bellwether_protocol::client::VirtualHostOptions::default();
    quorum.default_queue_type = Some("quorum".into());
    world.declarations.put_virtual_host(&host(), Some(&quorum), false).await.unwrap();
    assert_eq!(world.policy_and_max_length(id), hidden);
}

#[tokio::test]
async fn an_amqp_queue_keeps_the_type_that_it_was_declared_with() {
    let world = TestBroker::new().await;
    let create = async |name| {
        let amqp = bellwether_coordinator::records::AmqpDeclaration {
            durable: true,
            ..Default::default()
        };
        let created = world
            .declarations
            .create_queue(&host(), &queue(name), options(1), Some(amqp), false)
            .await;
        created.unwrap().0.queue
    };
    let before = create("before").await;
    let mut quorum = bellwether_protocol::client::VirtualHostOptions::default();
    quorum.default_queue_type = Some("quorum".into());
    world.declarations.put_virtual_host(&host(), Some(&quorum), false).await.unwrap();
    let is_quorum = |id| world.catalog.effective_queue(id).unwrap().behavior.is_quorum;
    assert_eq!([before, create("after").await].map(is_quorum), [false, true]);
}

#[test]
fn byte_limit_of_an_earlier_release_counts_no_backlog_until_it_is_set_again() {
    let limits = QueueLimits { max_bytes: Some(9), ..QueueLimits::default() };
    let options = PolicyOptions { limits, ..PolicyOptions::default() };
    let details: PolicyDetails = policy("p", ".*", 0, options).into();
    let declared =
        Arc::new(bellwether_shard::shard::placeholder_definition(QueueId(uuid::Uuid::nil())));
    let counts_backlog = |bytes: &[u8]| {
        let mut policies = Policies::default();
        policies.replace(&declared.virtual_host, Some(PoliciesRecord::parse(bytes).unwrap()));
        policies.queue(&declared).0.behavior.byte_limit_counts_backlog
    };
    let earlier = br#"{"policies":[{"name":"p","pattern":".*","max_bytes":9}]}"#;
    assert!(!counts_backlog(earlier));

    let path = paths::policies(&declared.virtual_host);
    let stored = Document {
        bytes: earlier.to_vec().into(),
        version: Default::default(),
        own_ephemeral: false,
    };
    let again = Change::Set(Box::new(details)).to_write(path, Some(&stored)).unwrap();
    let Some((Write::Set { bytes, .. }, _)) = again else { panic!("nothing was written") };
    assert!(counts_backlog(&bytes));
}
