//! Authorization: the permissions that each request needs, and the text of refusals.

mod accounts;

use bellwether_coordinator::users::UserRecord;
use bellwether_protocol::client::stats::{ShedRequest, StatsRequest};
use bellwether_protocol::client::{
    AmqpDeclaration, AmqpRequest, AttachConsumerWith, Backlog, BacklogRequest, BackupRequest,
    BackupStep, Binding, Browse, ConsumerTerms, Destination, Drain, DryRun, ExchangeKind,
    ExchangeOptions, Extend, Grant, LeftoversRequest, Permissions, Policy, PolicyOptions,
    QueueOptions, RESTORE_HOLDER, Recover, RecoveryRequest, Request, SalvageRequest,
    SessionsRequest,
};
use bellwether_protocol::ids::{BrokerId, ConsumerHandle, Epoch, Offset, ProducerHandle, Seq};
use bellwether_protocol::names::PolicyName;
use bellwether_protocol::scram::Credentials;

use super::*;

fn user(tags: &[UserTag], permissions: Option<[&str; 3]>) -> Arc<User> {
    let permissions = permissions.map(|[configure, write, read]| {
        let of = |pattern: &str| pattern.to_owned();
        let all = Permissions { configure: of(configure), write: of(write), read: of(read) };
        (VirtualHost::default(), Grant::new(VirtualHost::default(), all))
    });
    let record = UserRecord {
        secret: Credentials::decoy(b"", "u").into(),
        tags: tags.iter().map(|tag| tag.name().to_owned()).collect(),
        grants: permissions.into_iter().collect(),
        ..UserRecord::default()
    };
    Arc::new(User::new(UserName::new("u").unwrap(), record))
}

fn access(user: Arc<User>) -> Access {
    Access::new(Some(user), VirtualHost::default())
}

fn queue(name: &str) -> QueueName {
    QueueName::new(name).unwrap()
}

fn exchange(name: &str) -> ExchangeName {
    ExchangeName::new(name).unwrap()
}

fn key(name: &str) -> RoutingKey {
    RoutingKey::new(name).unwrap()
}

/// What a request needs.
#[derive(Clone, Copy, Debug)]
enum Needs {
    /// Patterns: configure, write, read.
    Patterns([&'static str; 3]),
    /// Like `Patterns`, but a monitoring or administrator tag is also enough.
    PatternsOrTag([&'static str; 3]),
    PatternsOrAdministrator([&'static str; 3]),
    Administrator,
    AnyTag,
    /// No check here: whatever the request shows or does is authorized elsewhere.
    Nothing,
}

/// The match is exhaustive, so a new request must state what it needs.
fn needs(request: &Request) -> Needs {
    use Needs::{Administrator, AnyTag, Nothing, Patterns, PatternsOrTag};
    match request {
        Request::DeclareExchange { .. } | Request::DeleteExchange { .. } => Patterns(["e", "", ""]),
        Request::DeclareQueue { .. } | Request::DeleteQueue { .. } => Patterns(["q", "", ""]),
        Request::PauseQueue { .. } | Request::UpdateQueue { .. } => Patterns(["q", "", ""]),
        Request::DeclareEphemeral { queue: Some(_), .. } => Patterns(["q", "", ""]),
        Request::PurgeQueue { .. }
        | Request::AttachConsumer { .. }
        | Request::AttachConsumerWith(_)
        | Request::AttachConsumerWithHistory(..)
        | Request::Backlog(_)
        | Request::AttachReader(_)
        | Request::Browse(_) => Patterns(["", "", "q"]),
        Request::Amqp(AmqpRequest::DeclareQueue { .. }) => Patterns(["q", "", ""]),
        Request::Amqp(AmqpRequest::DeclareExchange { .. }) => Patterns(["e", "", ""]),
        Request::Amqp(AmqpRequest::AttachImporter { .. }) => Administrator,
        Request::Sessions(request) => match **request {
            SessionsRequest::Totals | SessionsRequest::Sessions(_) => AnyTag,
            SessionsRequest::Retained(_) => Patterns(["", "", "amq.topic"]),
            SessionsRequest::DeleteRetained(_) => Patterns(["", "amq.topic", "amq.topic"]),
            SessionsRequest::DeleteSession(_)
            | SessionsRequest::Append(_)
            | SessionsRequest::DeleteOffline { .. }
            | SessionsRequest::Export { .. }
            | SessionsRequest::Import(_) => Administrator,
        },
        Request::Backup(request) => match request.step {
            BackupStep::Outline | BackupStep::Pause(1) => {
                Needs::PatternsOrAdministrator(["", "", "q"])
            }
            _ => Administrator,
        },
        Request::DryRun(DryRun::Publish(_)) => Patterns(["", "q", "q"]),
        Request::DryRun(DryRun::DeclareQueue { .. }) => Patterns(["q", "", ""]),
        Request::DryRun(DryRun::DeclareExchange { .. }) => Patterns(["e", "", ""]),
        Request::DryRun(DryRun::Bind(_)) => Patterns(["", "q", "e"]),
        Request::DryRun(DryRun::SetPolicy(_) | DryRun::ChangeSetting { .. }) => Administrator,
        Request::Stats(StatsRequest::Shed(request)) if !request.dry_run => Administrator,
        Request::Stats(StatsRequest::PortLoads | StatsRequest::Shed(_)) => AnyTag,
        Request::Bind(_) | Request::Unbind(_) => Patterns(["", "q", "e"]),
        Request::DescribeQueue { .. }
        | Request::QueueCondition { .. }
        | Request::Stats(StatsRequest::Queue { .. } | StatsRequest::QueueDayHistory { .. })
        | Request::ReplicaStatus { count: false, .. }
        | Request::Recovery(RecoveryRequest::Evidence(_))
        | Request::BrokerConditions { queue: Some(_), .. }
        | Request::Elections { queue: Some(_), .. } => PatternsOrTag(["", "", "q"]),
        Request::Leftovers(step) if matches!(**step, LeftoversRequest::List(_)) => AnyTag,
        Request::Drain { .. }
        | Request::Retire { .. }
        | Request::PlaceQueue { .. }
        | Request::FinalizeUpgrade
        | Request::ClearTaint { .. }
        | Request::ChangeSetting { .. }
        | Request::Recover(_)
        | Request::Salvage(_)
        | Request::Leftovers(_)
        | Request::Recovery(_)
        | Request::ReadRemnant(_)
        | Request::SetPolicy(_)
        | Request::DeletePolicy { .. }
        | Request::AddUser { .. }
        | Request::SetPassword { .. }
        | Request::DeleteUser { .. }
        | Request::ListUsers
        | Request::Accounts(_)
        | Request::ListCredentials
        | Request::SetTags { .. }
        | Request::SetPermissions { .. } => Administrator,
        Request::ClusterStatus
        | Request::Plan
        | Request::Balance { .. }
        | Request::ReportLoad { .. }
        | Request::MoveProgress
        | Request::BrokerConditions { queue: None, .. }
        | Request::Stuck { .. }
        | Request::ListDefinitions { .. }
        | Request::Amqp(AmqpRequest::ListDeclarations { .. })
        | Request::ListSettings
        | Request::ListPolicies
        | Request::CountObjects
        | Request::ReplicaStatus { count: true, .. }
        | Request::Elections { queue: None, .. }
        | Request::BlockedTransfers { .. }
        | Request::IndexOverruns { .. }
        | Request::Attention { .. } => AnyTag,
        Request::DeclareExclusive
        | Request::BrokerStop { .. }
        | Request::DeclareEphemeral { queue: None, .. }
        | Request::DeleteEphemeral { .. }
        | Request::Relay(_)
        | Request::Stats(_)
        | Request::Partitions(_)
        | Request::ListExchanges
        | Request::DescribeExchanges
        | Request::ListQueues { .. }
        | Request::ListBindings { .. }
        | Request::ListAllBindings { .. }
        | Request::ScanBindings { .. }
        | Request::ScanExchanges { .. }
        | Request::AttachProducer { .. }
        | Request::DetachProducer { .. }
        | Request::Pull { .. }
        | Request::Extend(_)
        | Request::Release(_)
        | Request::Take { .. }
        | Request::DetachConsumer { .. } => Nothing,
    }
}

fn requests() -> Vec<Request> {
    let (queue, exchange, routing_key) = (queue("q"), exchange("e"), key("k"));
    let user = UserName::new("u").unwrap();
    let credentials = Credentials::decoy(b"", "u");
    let (producer, consumer) = (ProducerHandle(1), ConsumerHandle(1));
    let recover = Recover {
        queue: queue.clone(),
        version: 1,
        last_epoch: None,
        log_end: Offset(0),
        given_up: Vec::new(),
        lost: 0,
        more: false,
    };
    let declaration = AmqpDeclaration { durable: true, arguments: "{}".to_owned() };
    let (q, e, u) = (|| queue.clone(), || exchange.clone(), || user.clone());
    let id = bellwether_protocol::ids::QueueId(uuid::Uuid::nil());
    let backup = |step| Request::Backup(Box::new(BackupRequest { queue: q(), id, step }));
    vec![
        Request::DeclareExchange { exchange: e(), options: ExchangeKind::Direct.into() },
        Request::DeleteExchange { exchange: e(), if_unused: false },
        Request::Partitions(Box::new(bellwether_protocol::client::PartitionsRequest::Find(e()))),
        Request::ListExchanges,
        Request::DeclareQueue { queue: q(), options: QueueOptions::default() },
        Request::DeleteQueue { queue: q(), if_unused: false, if_empty: false },
        Request::PurgeQueue { queue: q() },
        Request::Sessions(Box::new(SessionsRequest::Totals)),
        Request::Sessions(Box::new(SessionsRequest::DeleteRetained("#".to_owned()))),
        Request::Sessions(Box::new(SessionsRequest::DeleteSession("c".to_owned()))),
        Request::Sessions(Box::new(SessionsRequest::Export { id: 1, offset: 0 })),
        backup(BackupStep::Outline),
        backup(BackupStep::Pause(1)),
        backup(BackupStep::Resume(RESTORE_HOLDER)),
        backup(BackupStep::PrepareStream { first: Offset(0), cursors: Vec::new() }),
        backup(BackupStep::Import {
            restore: 1,
            stored: 0,
            keeps_offsets: false,
            page: Default::default(),
        }),
        Request::Backlog(BacklogRequest::DescribeGroups { queue: q(), limit: 1 }),
        Request::AttachReader(Box::new(bellwether_protocol::client::AttachReader {
            consumer: ConsumerHandle(1),
            stream: q(),
            prefetch: 1,
            prefetch_bytes: 0,
            claim: None,
            terms: bellwether_protocol::stream::ReadTerms::default(),
            any_replica: true,
        })),
        Request::ListQueues { after: None, limit: 1 },
        Request::DescribeQueue { queue: q() },
        Request::Bind(Binding::of_queue(e(), q(), routing_key.clone())),
        Request::Unbind(Binding::of_queue(e(), q(), routing_key)),
        Request::ListBindings { queue: None },
        Request::ListAllBindings { destination: None },
        Request::ScanBindings { query: Box::default(), after: None },
        Request::ScanExchanges { query: Box::default(), after: None },
        Request::DescribeExchanges,
        Request::ClusterStatus,
        Request::Drain { broker: BrokerId(1), drain: Some(Drain::Copies) },
        Request::Retire { broker: BrokerId(1) },
        Request::FinalizeUpgrade,
        Request::ClearTaint { queue: q(), epoch: Epoch(1) },
        Request::ListDefinitions { after: None, limit: 1 },
        Request::Amqp(AmqpRequest::ListDeclarations { after: None }),
        Request::Amqp(AmqpRequest::AttachImporter {
            producer,
            name: "p".parse().unwrap(),
            queue: q(),
        }),
        Request::Amqp(AmqpRequest::DeclareQueue {
            queue: q(),
            options: QueueOptions::default(),
            declaration: declaration.clone(),
        }),
        Request::Amqp(AmqpRequest::DeclareExchange {
            exchange: e(),
            options: ExchangeKind::Direct.into(),
            declaration,
        }),
        Request::DryRun(DryRun::DeclareQueue {
            queue: q(),
            options: QueueOptions::default(),
            amqp: None,
        }),
        Request::DryRun(DryRun::ChangeSetting { key: "k".to_owned() }),
        Request::DryRun(DryRun::Publish(Backlog {
            queue: q(),
            messages: 1,
            bytes: 1,
            body_bytes: 1,
            size_limit_needed: 1,
        })),
        Request::ListSettings,
        Request::CountObjects,
        Request::DeclareExclusive,
        Request::BrokerStop { queue: q(), step: bellwether_protocol::client::StopStep::Watch },
        Request::DeleteEphemeral { queue: bellwether_protocol::ids::QueueId(uuid::Uuid::nil()) },
        Request::DeclareEphemeral { queue: Some(q()), options: QueueOptions::default() },
        Request::Relay(bellwether_protocol::client::RelayRequest::CatchUp),
        Request::ListPolicies,
        Request::SetPolicy(Policy {
            name: PolicyName::new("p").unwrap(),
            pattern: ".*".to_owned(),
            priority: 0,
            options: PolicyOptions::default(),
        }),
        Request::DeletePolicy { policy: PolicyName::new("p").unwrap() },
        Request::ChangeSetting { key: "k".to_owned(), value: None },
        Request::QueueCondition { queue: q() },
        Request::ReplicaStatus { queue: q(), count: false, below: None },
        Request::ReplicaStatus { queue: q(), count: true, below: None },
        Request::Elections { queue: Some(q()), limit: 1 },
        Request::Elections { queue: None, limit: 1 },
        Request::Recover(recover),
        Request::Salvage(Box::new(SalvageRequest { queue: q(), accepted: None })),
        Request::Recovery(RecoveryRequest::Evidence(q())),
        Request::Recovery(RecoveryRequest::ForgetFiles(BrokerId(1))),
        Request::Leftovers(Box::new(LeftoversRequest::List(None))),
        Request::Leftovers(Box::new(LeftoversRequest::DiscardFile(String::new()))),
        Request::BlockedTransfers { limit: 1 },
        Request::IndexOverruns { limit: 1 },
        Request::Attention { limit: 1 },
        Request::AddUser { user: u(), credentials: credentials.clone(), tags: Vec::new() },
        Request::SetPassword { user: u(), credentials },
        Request::DeleteUser { user: u(), force: false },
        Request::ListUsers,
        Request::SetPermissions {
            user: u(),
            virtual_host: VirtualHost::default(),
            permissions: None,
        },
        Request::AttachProducer { producer, name: None, next: Seq(1), routes: false },
        Request::DetachProducer { producer },
        Request::AttachConsumer {
            consumer,
            queue: q(),
            prefetch: 1,
            prefetch_bytes: 0,
            claim: None,
            priority: 0,
        },
        Request::AttachConsumerWith(AttachConsumerWith {
            consumer,
            queue: q(),
            prefetch: 1,
            prefetch_bytes: 0,
            claim: None,
            priority: 0,
            terms: ConsumerTerms::default(),
        }),
        Request::AttachConsumerWithHistory(
            AttachConsumerWith {
                consumer,
                queue: q(),
                prefetch: 1,
                prefetch_bytes: 0,
                claim: None,
                priority: 0,
                terms: ConsumerTerms::default(),
            },
            Default::default(),
        ),
        Request::Pull { consumer, messages: 1, waits: false },
        Request::Take { consumer, ranges: Vec::new(), basis: None },
        Request::PauseQueue { queue: q(), paused: true },
        Request::UpdateQueue { queue: q(), values: "{}".to_owned(), earlier_values: None },
        Request::Extend(Extend { consumer, epoch: Epoch(1), for_ms: 1, ranges: Vec::new() }),
        Request::DetachConsumer { consumer },
        Request::Plan,
        Request::Balance { preview: true },
        Request::ReportLoad { short_of_space: None },
        Request::PlaceQueue { queue: q(), change: pinning() },
        Request::MoveProgress,
        Request::BrokerConditions { queue: None, limit: 1 },
        Request::BrokerConditions { queue: Some(q()), limit: 1 },
        Request::Stuck { suppose: None, limit: 1 },
        Request::Browse(Browse {
            queue: q(),
            from: Offset(0),
            until: None,
            messages_max: 1,
            bytes_max: 1,
        }),
        Request::ListCredentials,
        Request::Stats(StatsRequest::Queue { queue: q() }),
        Request::Stats(StatsRequest::QueueDayHistory { queue: q() }),
        Request::Stats(StatsRequest::Overview { virtual_host: None }),
        Request::Stats(StatsRequest::PortLoads),
        Request::Stats(StatsRequest::Shed(ShedRequest::new(BrokerId(1), "ws".into(), 0, 1, 1))),
        Request::SetTags { user: u(), tags: Vec::new(), force: false },
    ]
}

#[test]
fn each_request_is_denied_by_default_and_allowed_by_exactly_its_permissions() {
    let requests = requests();
    let kinds: HashSet<_> = requests.iter().map(std::mem::discriminant).collect();
    assert_eq!(kinds.len(), 76, "add new request kinds to `requests()` and update this count");
    for request in requests {
        let by = |tags: &[UserTag], patterns| {
            access(user(tags, patterns)).rights().check(&request).is_ok()
        };
        let everything = Some([".*", ".*", ".*"]);
        let may = [
            by(&[], None),
            by(&[], Some(["x", "x", "x"])),
            by(&[], everything),
            by(&[UserTag::Monitoring], None),
            by(&[UserTag::Administrator], None),
        ];
        let expected = match needs(&request) {
            Needs::Patterns(_) => [false, false, true, false, false],
            Needs::PatternsOrTag(_) => [false, false, true, true, true],
            Needs::PatternsOrAdministrator(_) => [false, false, true, false, true],
            Needs::Administrator => [false, false, false, false, true],
            Needs::AnyTag => [false, false, false, true, true],
            Needs::Nothing => [true; 5],
        };
        assert_eq!(may, expected, "{request:?}");
        if let Needs::Patterns(just)
        | Needs::PatternsOrTag(just)
        | Needs::PatternsOrAdministrator(just) = needs(&request)
        {
            assert!(by(&[], Some(just)), "{request:?}");
            // Each of those permissions is necessary.
            for without in 0..3 {
                let less = std::array::from_fn(|at| if at == without { "" } else { just[at] });
                let same = less == just;
                assert_eq!(by(&[], Some(less)), same, "{request:?} {less:?}");
            }
        }
        let refused = access(user(&[], None)).rights().check(&request);
        if let Err(refused) = refused {
            assert_eq!(refused.code, ErrorCode::AccessRefused, "{request:?}");
        }
    }
}

#[test]
fn dead_lettering_needs_write_on_the_exchange_and_read_on_the_queue() {
    let declares = |exchange_name: &str, key_name: Option<&str>, permitted| {
        let dead_letters =
            DeadLetters { exchange: Some(exchange(exchange_name)), routing_key: key_name.map(key) };
        let options = QueueOptions { dead_letters, ..QueueOptions::default() };
        let queue = QueueName::new("q").unwrap();
        let access = access(user(&[], Some(permitted)));
        access.rights().check(&Request::DeclareQueue { queue, options })
    };
    declares("lost", None, ["q", "lost", "q"]).unwrap();
    declares("", Some("graveyard"), ["q", "graveyard", "q"]).unwrap();
    for (exchange, permitted) in
        [("lost", ["q", "q", "q"]), ("lost", ["q", "lost", ""]), ("", ["q", "lost", "q"])]
    {
        let refused = declares(exchange, Some("graveyard"), permitted).unwrap_err();
        assert_eq!(refused.code, ErrorCode::AccessRefused, "{exchange} {permitted:?}");
    }
}

#[test]
fn alternate_and_destination_exchanges_need_write_permission() {
    let alternate = Some(exchange("a"));
    let options = ExchangeOptions { alternate, ..ExchangeKind::Fanout.into() };
    let declare = Request::DeclareExchange { exchange: exchange("e"), options };
    let bind = Request::Bind(Binding {
        destination: Destination::Exchange(exchange("a")),
        ..Binding::of_queue(exchange("e"), queue("q"), key(""))
    });
    for (request, just) in [(declare, ["e", "a", "e"]), (bind, ["", "a", "e"])] {
        let by = |patterns| access(user(&[], Some(patterns))).rights().check(&request).is_ok();
        assert!(by(just), "{request:?}");
        for without in 0..3 {
            let less = std::array::from_fn(|at| if at == without { "" } else { just[at] });
            assert_eq!(by(less), less == just, "{request:?} {less:?}");
        }
    }
}

/// A service must be able to reply to any requester without a permission for each reply queue.
#[test]
fn any_user_of_the_virtual_host_may_publish_to_an_exclusive_queue_by_name() {
    let reply_to = key("bellwether.gen-00000001000080008000000000000000");
    access(user(&[], Some(["", "", "q"]))).may_publish(&exchange(""), &reply_to).unwrap();
    let unprivileged = access(user(&[], None)).may_publish(&exchange(""), &reply_to);
    assert_eq!(unprivileged.unwrap_err().code, ErrorCode::AccessRefused);
    let mut elsewhere = access(user(&[], Some(["", "", "q"])));
    assert!(elsewhere.may_publish(&exchange("bellwether.gen-x"), &reply_to).is_err());
}

#[test]
fn anonymous_access_may_do_everything() {
    let mut access = Access::new(None, VirtualHost::default());
    requests().iter().for_each(|request| access.rights().check(request).unwrap());
    access.may_publish(&exchange("e"), &key("k")).unwrap();
}

#[test]
fn monitoring_tag_allows_inspection_but_not_user_management() {
    let monitoring = access(user(&[UserTag::Monitoring], None));
    monitoring.rights().check(&Request::ClusterStatus).unwrap();
    assert!(monitoring.rights().check(&Request::ListUsers).is_err());
    assert!(monitoring.rights().can_see("q"));
}

#[test]
fn publishing_through_the_default_exchange_needs_write_on_that_queue() {
    let mut access = access(user(&[], Some(["", "orders|events", ""])));
    access.may_publish(&exchange(""), &key("orders")).unwrap();
    access.may_publish(&exchange("events"), &key("anything")).unwrap();
    assert!(access.may_publish(&exchange(""), &key("invoices")).is_err());
    assert!(access.may_publish(&exchange("invoices"), &key("orders")).is_err());
    assert_eq!(access.permitted.len(), 2, "refusals must not be cached");
    access.may_publish(&exchange("events"), &key("anything else")).unwrap();
    assert_eq!(access.permitted.len(), 2, "one cache entry must cover all keys of an exchange");
}

#[test]
fn a_refusal_names_user_host_operation_and_pattern() {
    let refused = access(user(&[], Some(["", "a.*", ""]))).may_publish(&exchange(""), &key("b"));
    let text = refused.unwrap_err().message;
    for part in ["user u", "write", "queue b", "virtual host /", "\"a.*\"", "user permit"] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn refusal_for_a_missing_tag_names_the_command_that_sets_it() {
    let refused = access(user(&[], None)).rights().check(&Request::ClusterStatus);
    let text = refused.unwrap_err().message;
    for part in ["user u", "administrator or monitoring", "`bellwether user tags u monitoring`"] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn permission_cache_is_cleared_when_the_user_changes() {
    let mut access = access(user(&[], Some(["", ".*", ""])));
    access.may_publish(&exchange("e"), &key("")).unwrap();
    access.replace(user(&[], Some(["", "", ""])));
    assert!(access.may_publish(&exchange("e"), &key("")).is_err());
}

#[test]
fn permission_cache_is_bounded() {
    let mut access = access(user(&[], Some(["", ".*", ""])));
    for n in 0..3 * PERMITTED_CACHE_MAX {
        access.may_publish(&exchange(""), &key(&n.to_string())).unwrap();
    }
    assert!(access.permitted.len() <= PERMITTED_CACHE_MAX);
}

#[test]
fn invalid_pattern_permits_nothing() {
    assert!(access(user(&[], Some(["", "(", ""]))).may_publish(&exchange("("), &key("")).is_err());
}

#[test]
fn the_suggested_permit_command_adds_the_name_and_keeps_the_other_permissions() {
    let mut access = access(user(&[], Some(["", "a.*", "r"])));
    let text = access.may_publish(&exchange(""), &key("b.c")).unwrap_err().message;
    let words = shlex::split(text.split('`').nth(1).unwrap()).unwrap();
    assert_eq!(words, ["bellwether", "user", "permit", "--write", r"b\.c|a.*", "--read", "r", "u"]);
}

#[test]
fn reading_and_writing_a_delayed_exchange_suffices_to_manage_its_messages() {
    let waiting = queue("amq.bellwether.delayed.app.later");
    for (write, read, is_allowed) in [
        ("app.*", "app.*", true),
        ("", "app.*", false),
        ("app.*", "", false),
        ("other", "other", false),
        ("", "amq.bellwether.*", true),
    ] {
        let access = access(user(&[], Some(["", write, read])));
        assert_eq!(access.rights().may_read(&waiting).is_ok(), is_allowed, "{write:?}, {read:?}");
    }
}

fn pinning() -> bellwether_protocol::client::PlacementChange {
    let mut change = bellwether_protocol::client::PlacementChange::default();
    change.pin = Some(true);
    change
}
