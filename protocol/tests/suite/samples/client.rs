//! What clients send.

use bellwether_protocol::client::*;
use bellwether_protocol::ids::*;
use bellwether_protocol::names::*;
use bellwether_protocol::publishing_ids::{Fence, PublisherName};
use bellwether_protocol::scram::MECHANISM;
use bellwether_protocol::stream::{ReadTerms, StreamFilter, StreamPosition};

use super::{arguments, credentials, expiring, member, messages, name, permissions, policy};

fn request(request: Request) -> ClientFrame {
    ClientFrame::Request { id: RequestId(7), request }
}

fn step() -> ClientFrame {
    let body = bytes::Bytes::from_static(b"paid");
    let publish = StepPublish {
        exchange: name("audit"),
        routing_key: name("k"),
        messages: bellwether_protocol::message::MessageBlock::from_messages([(None, body)]),
        mandatory: true,
    };
    ClientFrame::Step(Step {
        consumer: ConsumerHandle(1),
        number: 6,
        epoch: Epoch(4),
        ranges: vec![OffsetRange::new(Offset(10), Offset(11))],
        publishes: vec![publish],
        timeout_ms: 30_000,
        take_backs: Some(1),
    })
}

fn read_terms() -> ReadTerms {
    let filter = StreamFilter { values: vec!["a".to_owned()], match_unfiltered: true };
    let progress = Some(super::broker::read_progress());
    ReadTerms {
        reader: 9,
        start: StreamPosition::Offset(2),
        filter,
        cursor: Some(name("c")),
        progress,
        selector: None,
        member: None,
    }
}

pub fn client_frames() -> Vec<(&'static str, ClientFrame)> {
    let mut frames = vec![
        (
            "Hello",
            ClientFrame::Hello(Hello {
                version_min: 1,
                version_max: 1,
                client_name: "billing".into(),
                heartbeat_ms: 10_000,
                virtual_host: VirtualHost::default(),
                login: None,
            }),
        ),
        (
            "HelloWithLogin",
            ClientFrame::Hello(Hello {
                version_min: 1,
                version_max: 1,
                client_name: "billing".into(),
                heartbeat_ms: 10_000,
                virtual_host: VirtualHost::default(),
                login: Some(LoginStart {
                    mechanism: MECHANISM.into(),
                    initial_response: LoginData::from("n,,n=user,r=rOprNGfwEbeRWgbNEkqO".to_owned()),
                }),
            }),
        ),
        (
            "Authenticate",
            ClientFrame::Authenticate(LoginData::from(
                "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
                    .to_owned(),
            )),
        ),
        (
            "Publish",
            ClientFrame::Publish(Publish {
                producer: ProducerHandle(1),
                first: Seq(1),
                resent: false,
                exchange: ExchangeName::default(),
                routing_key: name("orders"),
                messages: messages(),
                mandatory: false,
                route: None,
                waited_ms: 0,
                expected_route: None,
                age_ms: None,
                is_retry: None,
            }),
        ),
        (
            "PublishKeyed",
            ClientFrame::Publish(Publish {
                producer: ProducerHandle(1),
                first: Seq(1),
                resent: false,
                exchange: name("events"),
                routing_key: name("a"),
                messages: messages().with_keys(b"\x01a\x02bc"[..].into()).unwrap(),
                mandatory: false,
                route: None,
                waited_ms: 0,
                expected_route: None,
                age_ms: None,
                is_retry: None,
            }),
        ),
        (
            "PublishWithTtl",
            ClientFrame::Publish(Publish {
                producer: ProducerHandle(1),
                first: Seq(1),
                resent: false,
                exchange: ExchangeName::default(),
                routing_key: name("orders"),
                messages: expiring(),
                mandatory: false,
                route: None,
                waited_ms: 0,
                expected_route: None,
                age_ms: None,
                is_retry: None,
            }),
        ),
        (
            "PublishWaited",
            ClientFrame::Publish(Publish {
                producer: ProducerHandle(1),
                first: Seq(1),
                resent: false,
                exchange: ExchangeName::default(),
                routing_key: name("orders"),
                messages: expiring(),
                mandatory: false,
                route: None,
                waited_ms: 1_500,
                expected_route: None,
                age_ms: None,
                is_retry: None,
            }),
        ),
        (
            "PublishRetry",
            ClientFrame::Publish(Publish {
                producer: ProducerHandle(1),
                first: Seq(1),
                resent: false,
                exchange: name("events"),
                routing_key: name("order.new"),
                messages: messages(),
                mandatory: false,
                route: None,
                waited_ms: 0,
                expected_route: None,
                age_ms: None,
                is_retry: Some(true),
            }),
        ),
        (
            "PublishResent",
            ClientFrame::Publish(Publish {
                producer: ProducerHandle(1),
                first: Seq(1),
                resent: true,
                exchange: name("events"),
                routing_key: name("order.new"),
                messages: messages(),
                mandatory: false,
                route: Some(7),
                waited_ms: 0,
                expected_route: Some(7),
                age_ms: Some(1_500),
                is_retry: None,
            }),
        ),
        (
            "PublishMandatory",
            ClientFrame::Publish(Publish {
                producer: ProducerHandle(1),
                first: Seq(1),
                resent: true,
                exchange: name("events"),
                routing_key: name("order.new"),
                messages: messages(),
                mandatory: true,
                route: Some(0x0123_4567_89ab_cdef),
                waited_ms: 0,
                expected_route: None,
                age_ms: None,
                is_retry: None,
            }),
        ),
        (
            "Settle",
            ClientFrame::Settle(Settle {
                consumer: ConsumerHandle(1),
                number: 3,
                epoch: Epoch(4),
                settlement: Settlement::Ack,
                ranges: vec![
                    OffsetRange::new(Offset(10), Offset(20)),
                    OffsetRange::new(Offset(21), Offset(22)),
                ],
                to: None, take_backs: None, failure: None,
            }),
        ),
        (
            "SettleByMoving",
            ClientFrame::Settle(Settle {
                consumer: ConsumerHandle(1),
                number: 4,
                epoch: Epoch(4),
                settlement: Settlement::Move,
                ranges: vec![OffsetRange::new(Offset(20), Offset(21))],
                to: Some(name("jobs")), take_backs: None, failure: None,
            }),
        ),
        ("SettleAfterTakenBack", ClientFrame::Settle(Settle { consumer: ConsumerHandle(1), number: 5, epoch: Epoch(4), settlement: Settlement::Ack, ranges: vec![OffsetRange::new(Offset(10), Offset(20))], to: None, take_backs: Some(1), failure: None })),
        ("SettleWithFailure", ClientFrame::Settle(Settle { consumer: ConsumerHandle(1), number: 5, epoch: Epoch(4), settlement: Settlement::Return, ranges: vec![OffsetRange::new(Offset(10), Offset(20))], to: None, take_backs: None, failure: Some(Box::new(bellwether_protocol::client::Failure { reason: Some("busy".to_owned()), retry_after_ms: Some(30_000) })) })),
        ("Step", step()),
        ("Heartbeat", ClientFrame::Heartbeat),
        ("Goodbye", ClientFrame::Goodbye),
    ];
    let relayed = relay_requests().into_iter();
    frames.extend(relayed.map(|(name, asked)| (name, request(Request::Relay(asked)))));
    let accounts = super::accounts::requests().into_iter();
    frames.extend(accounts.map(|(name, asked)| (name, request(asked))));
    frames.extend(super::backup::requests().map(|(name, asked)| (name, request(asked))));
    frames.extend(super::balance::requests().map(|(name, asked)| (name, request(asked))));
    frames.extend(super::topology::requests().map(|(name, asked)| (name, request(asked))));
    frames.extend(super::partitions::requests().map(|(name, asked)| (name, request(asked))));
    let recovery = super::leftovers::recovery_requests();
    frames.extend(recovery.map(|(name, asked)| (name, request(asked))));
    frames.extend(super::leftovers::requests().map(|(name, asked)| (name, request(asked))));
    frames.extend(super::salvage::requests().map(|(name, asked)| (name, request(asked))));
    frames.extend(super::sessions::requests().map(|(name, asked)| (name, request(asked))));
    let amqp = amqp_requests().into_iter();
    frames.extend(amqp.map(|(name, asked)| (name, request(Request::Amqp(asked)))));
    let stats = super::stats::requests().into_iter();
    frames.extend(stats.map(|(name, asked)| (name, request(asked))));
    frames.extend(requests().into_iter().map(|(name, asked)| (name, request(asked))));
    frames
}

fn binding(exchange: &ExchangeName, queue: &QueueName, key: &str) -> Binding {
    Binding::of_queue(exchange.clone(), queue.clone(), name(key))
}

fn requests() -> Vec<(&'static str, Request)> {
    let (exchange, queue, routing_key): (ExchangeName, QueueName, RoutingKey) =
        (name("events"), name("orders"), name("order.new"));
    vec![
        (
            "DeclareExchange",
            Request::DeclareExchange {
                exchange: exchange.clone(),
                options: ExchangeKind::Fanout.into(),
            },
        ),
        (
            "DeclareExchangeWith",
            Request::DeclareExchange {
                exchange: exchange.clone(),
                options: ExchangeOptions {
                    kind: ExchangeKind::Topic,
                    internal: true,
                    auto_delete: false,
                    alternate: Some(name("lost")),
                },
            },
        ),
        (
            "DeclareTopicExchange",
            Request::DeclareExchange {
                exchange: exchange.clone(),
                options: ExchangeKind::Topic.into(),
            },
        ),
        ("DescribeExchanges", Request::DescribeExchanges),
        ("ListAllBindings", Request::ListAllBindings { destination: None }),
        (
            "ListBindingsOfExchange",
            Request::ListAllBindings { destination: Some(Destination::Exchange(name("lost"))) },
        ),
        ("DeleteExchange", Request::DeleteExchange { exchange: exchange.clone(), if_unused: true }),
        ("ListExchanges", Request::ListExchanges),
        (
            "DeclareBulkQueue",
            Request::DeclareQueue {
                queue: queue.clone(),
                options: QueueOptions { class: QueueClass::Bulk, ..QueueOptions::default() },
            },
        ),
        (
            "DeclareSingleActiveConsumer",
            Request::DeclareQueue {
                queue: queue.clone(),
                options: QueueOptions { single_active_consumer: true, ..QueueOptions::default() },
            },
        ),
        (
            "DeclareQueueWithDeliveryLimit",
            Request::DeclareQueue {
                queue: queue.clone(),
                options: QueueOptions {
                    limits: QueueLimits { delivery_limit: Some(5), ..QueueLimits::default() },
                    ..QueueOptions::default()
                },
            },
        ),
        (
            "DeclareQueueWithMaxLength",
            Request::DeclareQueue {
                queue: queue.clone(),
                options: QueueOptions {
                    limits: QueueLimits {
                        max_length: Some(1_000),
                        overflow: Overflow::RejectPublish,
                        ..QueueLimits::default()
                    },
                    ..QueueOptions::default()
                },
            },
        ),
        (
            "DeclareQueueWithDeadLetters",
            Request::DeclareQueue {
                queue: queue.clone(),
                options: QueueOptions {
                    dead_letters: DeadLetters { exchange: Some(name("lost")), routing_key: None },
                    ..QueueOptions::default()
                },
            },
        ),
        ("DeclareExclusive", Request::DeclareExclusive),
        (
            "DeclareEphemeral",
            Request::DeclareEphemeral { queue: None, options: QueueOptions::default() },
        ),
        ("DeleteEphemeral", Request::DeleteEphemeral { queue: super::queue() }),
        ("SetPolicy", Request::SetPolicy(policy())),
        ("DeletePolicy", Request::DeletePolicy { policy: name("limits") }),
        ("ListPolicies", Request::ListPolicies),
        (
            "DeclareQueueThatExpires",
            Request::DeclareQueue {
                queue: queue.clone(),
                options: QueueOptions {
                    lifetime: Lifetime { expires_ms: Some(3_600_000), auto_delete: true },
                    ..QueueOptions::default()
                },
            },
        ),
        (
            "DeclareQueueWithTtl",
            Request::DeclareQueue {
                queue: queue.clone(),
                options: QueueOptions {
                    limits: QueueLimits { message_ttl_ms: Some(60_000), ..QueueLimits::default() },
                    ..QueueOptions::default()
                },
            },
        ),
        (
            "DeclareQueue",
            Request::DeclareQueue {
                queue: queue.clone(),
                options: QueueOptions { min_isr: Some(2), ..QueueOptions::default() },
            },
        ),
        (
            "DeleteQueue",
            Request::DeleteQueue { queue: queue.clone(), if_unused: true, if_empty: false },
        ),
        ("PurgeQueue", Request::PurgeQueue { queue: queue.clone() }),
        (
            "Browse",
            Request::Browse(Browse {
                queue: queue.clone(),
                from: Offset(10),
                until: Some(Offset(2000)),
                messages_max: 100,
                bytes_max: 65_536,
            }),
        ),
        ("CountObjects", Request::CountObjects),
        ("ListQueues", Request::ListQueues { after: None, limit: 100 }),
        ("DescribeQueue", Request::DescribeQueue { queue: queue.clone() }),
        (
            "Bind",
            Request::Bind(Binding::of_queue(exchange.clone(), queue.clone(), routing_key.clone())),
        ),
        (
            "BindByHeaders",
            Request::Bind(Binding { arguments: arguments(), ..binding(&exchange, &queue, "") }),
        ),
        (
            "BindExchange",
            Request::Bind(Binding {
                destination: Destination::Exchange(name("copies")),
                ..binding(&exchange, &queue, "order.#")
            }),
        ),
        (
            "UnbindExchange",
            Request::Unbind(Binding {
                destination: Destination::Exchange(name("copies")),
                ..binding(&exchange, &queue, "order.#")
            }),
        ),
        ("Unbind", Request::Unbind(Binding::of_queue(exchange, queue.clone(), routing_key))),
        ("ListBindings", Request::ListBindings { queue: Some(queue.clone()) }),
        ("ClusterStatus", Request::ClusterStatus),
        (
            "AttachProducer",
            Request::AttachProducer {
                producer: ProducerHandle(1),
                name: Some(name("billing-1")),
                next: Seq(1),
                routes: false,
            },
        ),
        (
            "AttachProducerTold",
            Request::AttachProducer {
                producer: ProducerHandle(1),
                name: Some(name("billing-1")),
                next: Seq(1),
                routes: true,
            },
        ),
        ("DetachProducer", Request::DetachProducer { producer: ProducerHandle(1) }),
        (
            "AttachConsumerOfLowPriority",
            Request::AttachConsumer {
                consumer: ConsumerHandle(2),
                queue: queue.clone(),
                prefetch: 200,
                prefetch_bytes: 0,
                claim: None,
                priority: -100,
            },
        ),
        (
            "AttachConsumer",
            Request::AttachConsumer {
                consumer: ConsumerHandle(1),
                queue,
                prefetch: 200,
                prefetch_bytes: 0,
                claim: Some(Claim {
                    queue: super::queue(),
                    epoch: Epoch(3),
                    ranges: vec![OffsetRange::new(Offset(20), Offset(22))],
                }),
                priority: 0,
            },
        ),
        (
            "AttachConsumerWith",
            Request::AttachConsumerWith(AttachConsumerWith {
                consumer: ConsumerHandle(3),
                queue: name("orders"),
                prefetch: 200,
                prefetch_bytes: 0,
                claim: None,
                priority: 0,
                terms: ConsumerTerms { pulls: true, ack_timeout_ms: 30_000, moves: false },
            }),
        ),
        ("AttachConsumerWithHistory", attach_with_history(ConsumerTerms::default())),
        (
            "AttachConsumerWithTermsAndHistory",
            attach_with_history(ConsumerTerms { pulls: true, ack_timeout_ms: 0, moves: false }),
        ),
        ("Pull", Request::Pull { consumer: ConsumerHandle(3), messages: 10, waits: true }),
        (
            "Take",
            Request::Take {
                consumer: ConsumerHandle(3),
                ranges: vec![OffsetRange::new(Offset(10), Offset(20))],
                basis: None,
            },
        ),
        (
            "TakeWithBasis",
            Request::Take {
                consumer: ConsumerHandle(3),
                ranges: vec![OffsetRange::new(Offset(10), Offset(20))],
                basis: Some(basis()),
            },
        ),
        (
            "RemoveMessages",
            Request::Backlog(BacklogRequest::RemoveMessages {
                queue: name("q"),
                basis: basis(),
                ranges: vec![OffsetRange::new(Offset(4), Offset(6))],
                dry_run: true,
            }),
        ),
        ("RedriveKept", Request::Backlog(BacklogRequest::RedriveKept { queue: name("q"), max: 9 })),
        (
            "BrokerStop",
            Request::BrokerStop {
                queue: name("q"),
                step: bellwether_protocol::client::StopStep::Watch,
            },
        ),
        ("PauseQueue", Request::PauseQueue { queue: name("q"), paused: true }),
        (
            "UpdateQueue",
            Request::UpdateQueue { queue: name("q"), values: "{}".into(), earlier_values: None },
        ),
        (
            "Extend",
            Request::Extend(Extend {
                consumer: ConsumerHandle(3),
                epoch: Epoch(4),
                for_ms: 60_000,
                ranges: vec![OffsetRange::new(Offset(10), Offset(20))],
            }),
        ),
        (
            "Release",
            Request::Release(bellwether_protocol::client::Release {
                consumer: ConsumerHandle(3),
                prefetch: 8,
                keep: Some(vec![OffsetRange::new(Offset(10), Offset(20))]),
            }),
        ),
        ("DetachConsumer", Request::DetachConsumer { consumer: ConsumerHandle(1) }),
        ("Plan", Request::Plan),
        ("Stuck", Request::Stuck { suppose: Some((BrokerId(2), Drain::Copies)), limit: 5 }),
        ("ListDefinitions", Request::ListDefinitions { after: Some(name("orders")), limit: 100 }),
        ("ListSettings", Request::ListSettings),
        (
            "ChangeSetting",
            Request::ChangeSetting { key: "heartbeat".into(), value: Some("20s".into()) },
        ),
        (
            "AddUser",
            Request::AddUser {
                user: name("billing"),
                credentials: credentials(),
                tags: vec![UserTag::Monitoring],
            },
        ),
        ("SetPassword", Request::SetPassword { user: name("billing"), credentials: credentials() }),
        ("SetTags", set_tags(false)),
        ("SetTagsForced", set_tags(true)),
        ("ListCredentials", Request::ListCredentials),
        ("DeleteUser", Request::DeleteUser { user: name("billing"), force: false }),
        ("DeleteUserForced", Request::DeleteUser { user: name("billing"), force: true }),
        ("ListUsers", Request::ListUsers),
        (
            "SetPermissions",
            Request::SetPermissions {
                user: name("billing"),
                virtual_host: VirtualHost::default(),
                permissions: Some(permissions()),
            },
        ),
        ("Drain", Request::Drain { broker: BrokerId(2), drain: Some(Drain::Copies) }),
        ("QueueCondition", Request::QueueCondition { queue: name("orders") }),
        ("ReplicaStatus", replica_status(None)),
        ("ReplicaStatusBelow", replica_status(Some(Offset(80)))),
        ("Elections", Request::Elections { queue: Some(name("orders")), limit: 20 }),
        (
            "Recover",
            Request::Recover(Recover {
                queue: name("orders"),
                version: 7,
                last_epoch: Some(Epoch(3)),
                log_end: Offset(120),
                given_up: vec![member()],
                lost: 5,
                more: true,
            }),
        ),
        ("DryRun", Request::DryRun(DryRun::ChangeSetting { key: "k".to_owned() })),
        ("Attention", Request::Attention { limit: 10 }),
        ("IndexOverruns", Request::IndexOverruns { limit: 5 }),
        ("BlockedTransfers", Request::BlockedTransfers { limit: 5 }),
        ("BrokerConditions", Request::BrokerConditions { queue: None, limit: 5 }),
        ("MoveProgress", Request::MoveProgress),
        (
            "ListScheduled",
            Request::Backlog(BacklogRequest::ListScheduled {
                queue: name("q"),
                after: Some(ScheduledMessage { due_ms: 9, offset: Offset(4) }),
                limit: 10,
            }),
        ),
        (
            "ChangeScheduled",
            Request::Backlog(BacklogRequest::ChangeScheduled {
                queue: name("q"),
                id: QueueId(uuid::Uuid::from_u128(1)),
                cancel: true,
                ranges: vec![OffsetRange::new(Offset(4), Offset(6))],
            }),
        ),
        (
            "DescribeGroups",
            Request::Backlog(BacklogRequest::DescribeGroups { queue: name("q"), limit: 10 }),
        ),
        ("DescribeStream", Request::Backlog(BacklogRequest::DescribeStream { queue: name("q") })),
        (
            "DescribeStream of some cursors",
            Request::Backlog(BacklogRequest::DescribeCursors {
                queue: name("q"),
                cursors: vec![name("c")],
            }),
        ),
        (
            "SetCursor",
            Request::Backlog(BacklogRequest::SetCursor {
                queue: name("q"),
                cursor: name("c"),
                offset: Some(Offset(4)),
            }),
        ),
        (
            "AttachReader",
            Request::AttachReader(Box::new(AttachReader {
                consumer: ConsumerHandle(1),
                stream: name("q"),
                prefetch: 10,
                prefetch_bytes: 0,
                claim: None,
                terms: read_terms(),
                any_replica: false,
            })),
        ),
        (
            "AttachReaderToAnyReplica",
            Request::AttachReader(Box::new(AttachReader {
                consumer: ConsumerHandle(1),
                stream: name("q"),
                prefetch: 10,
                prefetch_bytes: 0,
                claim: None,
                terms: read_terms(),
                any_replica: true,
            })),
        ),
        ("FinalizeUpgrade", Request::FinalizeUpgrade),
        ("Retire", Request::Retire { broker: BrokerId(2) }),
        ("ClearTaint", Request::ClearTaint { queue: name("orders"), epoch: Epoch(3) }),
    ]
}

fn amqp_requests() -> Vec<(&'static str, AmqpRequest)> {
    let declaration = || AmqpDeclaration { durable: true, arguments: "{}".to_owned() };
    let after = Some(Destination::Queue(name("q")));
    let queue = AmqpRequest::DeclareQueue {
        queue: name("q"),
        options: QueueOptions::default(),
        declaration: declaration(),
    };
    let exchange = AmqpRequest::DeclareExchange {
        exchange: name("e"),
        options: ExchangeKind::Direct.into(),
        declaration: declaration(),
    };
    let arguments = r#"{"x-group-by":"routing-key"}"#.to_owned();
    let grouped_queue = AmqpRequest::DeclareQueue {
        queue: name("q"),
        options: QueueOptions::default(),
        declaration: AmqpDeclaration { arguments, ..declaration() },
    };
    let arguments = r#"{"x-bellwether-type":"x-random"}"#.to_owned();
    let hash_exchange = AmqpRequest::DeclareExchange {
        exchange: name("e"),
        options: ExchangeKind::Fanout.into(),
        declaration: AmqpDeclaration { arguments, ..declaration() },
    };
    let producer = ProducerHandle(1);
    let importer = AmqpRequest::AttachImporter { producer, name: name("p"), queue: name("q") };
    vec![
        ("ListAmqpDeclarations", AmqpRequest::ListDeclarations { after }),
        ("DeclareAmqpQueue", queue),
        ("DeclareAmqpExchange", exchange),
        ("DeclareHashExchange", hash_exchange),
        ("DeclareGroupedQueue", grouped_queue),
        ("AttachImporter", importer),
    ]
}

const HISTORY: ConsumerHistory = ConsumerHistory { age_ms: Some(1500), was_served: true };

fn attach_with_history(terms: ConsumerTerms) -> Request {
    let (consumer, queue) = (ConsumerHandle(3), name("orders"));
    let (prefetch, prefetch_bytes, claim, priority) = (200, 0, None, 0);
    let attach =
        AttachConsumerWith { consumer, queue, prefetch, prefetch_bytes, claim, priority, terms };
    Request::AttachConsumerWithHistory(attach, HISTORY)
}

fn relay_requests() -> Vec<(&'static str, RelayRequest)> {
    let (consumer, queue) = (ConsumerHandle(1), super::queue());
    let flow = Flow::new(100, 1 << 20);
    let attach = RelayAttach {
        consumer,
        queue,
        claim: None,
        priority: 5,
        pulls: false,
        exclusive: true,
        flow,
    };
    let announcement = Announcement {
        definition: b"{}"[..].into(),
        binding: Binding::of_queue(name("events"), name("orders"), name("order.new")),
        source_kind: ExchangeKind::Direct,
    };
    let (binding, source_kind) = (announcement.binding.clone(), announcement.source_kind);
    let leader = bellwether_protocol::ids::BrokerIncarnation {
        broker: BrokerId(2),
        incarnation: bellwether_protocol::ids::Incarnation(9),
    };
    let added = AddedBinding { queue, page: 2, version: 5, binding, source_kind };
    let drain = Flow { messages_total: Some(5), drains: true, ..flow };
    let ranges = vec![OffsetRange::new(Offset(4), Offset(6))];
    let release = RelayRequeue {
        consumer,
        number: 2,
        epoch: Epoch(3),
        cause: RequeueCause::Released,
        ranges,
    };
    let change = bellwether_protocol::client::Modification {
        rejects: false,
        annotations: b"\x80"[..].into(),
    };
    vec![
        ("RelayDrain", RelayRequest::Regulate { consumer, flow: drain }),
        ("RelayModify", RelayRequest::Modify(release, change)),
        ("RelayReattach", RelayRequest::Reattach(attach.clone(), HISTORY)),
        ("RelayAttachLink", RelayRequest::AttachLink(attach.clone(), None, 7)),
        ("RelayRead", RelayRequest::Read(attach.clone(), Box::new(read_terms()))),
        ("RelayAttach", RelayRequest::Attach(attach)),
        ("RelayAwaitConsumers", RelayRequest::AwaitConsumers { queue, leader, epoch: Epoch(3) }),
        ("RelayRegulate", RelayRequest::Regulate { consumer, flow }),
        ("RelayCounts", RelayRequest::Counts { queue, touch: false, committed: true }),
        (
            "RelayBrowse",
            RelayRequest::Browse { queue, range: OffsetRange::new(Offset(1), Offset(3)) },
        ),
        ("LastPublishingId", RelayRequest::LastPublishingId { queue, name: PublisherName(5) }),
        ("RelayPurge", RelayRequest::Purge { queue }),
        ("RelayDelete", RelayRequest::Delete { queue, if_unused: true, if_empty: false }),
        ("RelayCatchUp", RelayRequest::CatchUp),
        (
            "RelayCatchUpOn",
            RelayRequest::CatchUpOn(vec![DocumentVersion { path: "/p".into(), version: 3 }]),
        ),
        ("RelayCatchUpOnLog", RelayRequest::CatchUpOnLog { queue, end: 9 }),
        ("CheckPeer", RelayRequest::CheckPeer { from: leader, role: BrokerRole::LeftBehind }),
        ("RelayFlush", RelayRequest::Flush),
        ("AnnounceFence", RelayRequest::AnnounceFence { queue, fence: FENCE }),
        ("SetFence", RelayRequest::SetFence { queue, fence: FENCE }),
        ("FlushOffsets", RelayRequest::FlushOffsets { queue }),
        (
            "CheckBinding",
            RelayRequest::CheckBinding(Box::new(Binding::of_queue(
                name("e"),
                name("q"),
                name("k"),
            ))),
        ),
        (
            "ExpectReplay",
            RelayRequest::ExpectReplay { queue, client: "u".into(), cursor: name("c") },
        ),
        ("RelayAllow", RelayRequest::Allow { large_total: 1, small_total: 2 }),
        ("RelayAnnounce", RelayRequest::Announce(Box::new(announcement))),
        ("RelayAnnounceBinding", RelayRequest::AnnounceBinding(Box::new(added))),
        (
            "RelayRequeue",
            RelayRequest::Requeue(RelayRequeue {
                consumer: ConsumerHandle(1),
                number: 2,
                epoch: Epoch(3),
                cause: RequeueCause::Unsent,
                ranges: vec![OffsetRange::new(Offset(4), Offset(6))],
            }),
        ),
        (
            "RelayCloseForShutdown",
            RelayRequest::CloseForShutdown {
                consumer: ConsumerHandle(1),
                delivered: vec![OffsetRange::new(Offset(4), Offset(6))],
            },
        ),
        (
            "RelayClose",
            RelayRequest::Close {
                consumer: ConsumerHandle(1),
                delivered: vec![OffsetRange::new(Offset(4), Offset(6))],
            },
        ),
    ]
}

fn set_tags(force: bool) -> Request {
    Request::SetTags { user: name("billing"), tags: vec![UserTag::Administrator], force }
}

fn replica_status(below: Option<Offset>) -> Request {
    Request::ReplicaStatus { queue: name("orders"), count: true, below }
}

fn basis() -> bellwether_protocol::client::Basis {
    "00000000-0000-0000-0000-000000000001.2".parse().unwrap()
}

const FENCE: Fence = Fence { name: PublisherName(5), previous: 0, number: 7 };
