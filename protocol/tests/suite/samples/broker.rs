//! What brokers send to clients.

use bellwether_protocol::client::*;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::*;
use bellwether_protocol::names::*;
use bellwether_protocol::stream::{Lineage, ReadProgress, ReaderAttached};

use super::{
    address, arguments, cluster, credentials, life, member, messages, name, not_leader,
    permissions, policy, queue, unconfirmed,
};

pub(super) fn read_progress() -> ReadProgress {
    ReadProgress {
        queue: queue(),
        epoch: Epoch(2),
        next: Offset(5),
        is_active: true,
        requeued: Some(Offset(3)),
        lineage: None,
    }
}

fn stream_report() -> StreamReport {
    let mut report = StreamReport::default();
    (report.first, report.end, report.bytes, report.readers) = (2, 7, 100, 1);
    report.cursors.push(CursorSummary::new(name("c"), 4, 3, 1));
    report
}

pub(super) fn summary() -> QueueSummary {
    QueueSummary {
        name: name("orders"),
        id: queue(),
        replicas: vec![BrokerId(1), BrokerId(2), BrokerId(3)],
        in_sync: vec![BrokerId(1), BrokerId(2)],
        min_isr: 2,
        leader: Some(BrokerId(1)),
        epoch: Epoch(4),
        class: QueueClass::Standard,
        single_active_consumer: false,
        limits: QueueLimits::default(),
        dead_letters: DeadLetters::default(),
        tainted: false,
        lifetime: Lifetime::default(),
        policy: None,
        consumer_timeout_ms: None,
    }
}

fn counts() -> QueueCounts {
    QueueCounts {
        enqueued: 1000,
        ready: 10,
        delivered: 5,
        settled: 980,
        purged: 5,
        consumers: 1,
        bytes: 15_360,
        high_watermark: Offset(2000),
        log_end: Offset(2001),
        expired: 0,
        undeliverable: 0,
        dropped: 0,
        dead_lettered: 0,
        dead_letters_waiting: 0,
        delayed: 0,
        step_messages: 0,
    }
}

fn response(response: Response) -> BrokerFrame {
    BrokerFrame::Response { id: RequestId(7), response }
}

pub fn broker_frames() -> Vec<(&'static str, BrokerFrame)> {
    let (producer, consumer) = (ProducerHandle(1), ConsumerHandle(1));
    let mut frames = vec![
        (
            "Welcome",
            BrokerFrame::Welcome(Welcome {
                version: 1,
                cluster: cluster(),
                broker: BrokerId(1),
                heartbeat_ms: 10_000,
                frame_bytes_max: 16_842_752,
                message_bytes_max: 16_777_216,
                brokers: vec![address(1), address(2)],
                proof: None,
                keyed: false,
                schedules: false,
                steps: false,
                allowances: false,
                further_options: false,
            }),
        ),
        (
            "WelcomeKeyed",
            BrokerFrame::Welcome(Welcome {
                version: 1,
                cluster: cluster(),
                broker: BrokerId(1),
                heartbeat_ms: 10_000,
                frame_bytes_max: 16_842_752,
                message_bytes_max: 16_777_216,
                brokers: vec![address(1)],
                proof: None,
                keyed: true,
                schedules: false,
                steps: false,
                allowances: false,
                further_options: false,
            }),
        ),
        (
            "WelcomeWithSchedules",
            BrokerFrame::Welcome(Welcome {
                version: 1,
                cluster: cluster(),
                broker: BrokerId(1),
                heartbeat_ms: 10_000,
                frame_bytes_max: 16_842_752,
                message_bytes_max: 16_777_216,
                brokers: vec![address(1)],
                proof: None,
                keyed: true,
                schedules: true,
                steps: false,
                allowances: false,
                further_options: false,
            }),
        ),
        (
            "WelcomeWithSteps",
            BrokerFrame::Welcome(Welcome {
                version: 1,
                cluster: cluster(),
                broker: BrokerId(1),
                heartbeat_ms: 10_000,
                frame_bytes_max: 16_842_752,
                message_bytes_max: 16_777_216,
                brokers: vec![address(1)],
                proof: None,
                keyed: true,
                schedules: true,
                steps: true,
                allowances: false,
                further_options: false,
            }),
        ),
        (
            "WelcomeWithAllowances",
            BrokerFrame::Welcome(Welcome {
                version: 1,
                cluster: cluster(),
                broker: BrokerId(1),
                heartbeat_ms: 10_000,
                frame_bytes_max: 16_842_752,
                message_bytes_max: 16_777_216,
                brokers: vec![address(1)],
                proof: None,
                keyed: true,
                schedules: true,
                steps: true,
                allowances: true,
                further_options: false,
            }),
        ),
        (
            "WelcomeWithFurtherOptions",
            BrokerFrame::Welcome(Welcome {
                version: 1,
                cluster: cluster(),
                broker: BrokerId(1),
                heartbeat_ms: 10_000,
                frame_bytes_max: 16_842_752,
                message_bytes_max: 16_777_216,
                brokers: vec![address(1)],
                proof: None,
                keyed: true,
                schedules: true,
                steps: true,
                allowances: true,
                further_options: true,
            }),
        ),
        (
            "WelcomeWithProof",
            BrokerFrame::Welcome(Welcome {
                version: 1,
                cluster: cluster(),
                broker: BrokerId(1),
                heartbeat_ms: 10_000,
                frame_bytes_max: 16_842_752,
                message_bytes_max: 16_777_216,
                brokers: vec![address(1)],
                proof: Some(LoginData::from(
                    "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=".to_owned(),
                )),
                keyed: false,
                schedules: false,
                steps: false,
                allowances: false,
                further_options: false,
            }),
        ),
        (
            "Challenge",
            BrokerFrame::Challenge(LoginData::from(
                "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
                    .to_owned(),
            )),
        ),
        ("Failure", BrokerFrame::Failure { id: RequestId(7), error: not_leader() }),
        (
            "Confirmed",
            BrokerFrame::Confirmed {
                producer,
                ranges: vec![
                    SeqRange { first: Seq(1), last: Seq(100) },
                    SeqRange { first: Seq(102), last: Seq(102) },
                ],
            },
        ),
        (
            "Routed",
            BrokerFrame::Routed {
                producer,
                range: SeqRange { first: Seq(1), last: Seq(100) },
                queues: 3,
                stamp: 0x0123_4567_89ab_cdef,
            },
        ),
        (
            "PublishFailed",
            BrokerFrame::PublishFailed {
                producer,
                range: SeqRange { first: Seq(101), last: Seq(101) },
                error: unconfirmed(),
            },
        ),
        (
            "PublishCredit",
            BrokerFrame::PublishCredit {
                producer,
                messages: 10_000,
                bytes: 67_108_864,
                withheld: None,
            },
        ),
        (
            "PublishCreditWithheld",
            BrokerFrame::PublishCredit {
                producer,
                messages: 10_000,
                bytes: 67_108_864,
                withheld: Some(Withheld::Memory),
            },
        ),
        (
            "Deliver",
            BrokerFrame::Deliver(Deliver {
                consumer,
                epoch: Epoch(4),
                runs: vec![DeliveredRun {
                    first: Offset(10),
                    redelivered: false,
                    returns: 0,
                    time_ms: 1_700_000_000_000,
                    exchange: ExchangeName::default(),
                    routing_key: name("orders"),
                    messages: messages(),
                }],
            }),
        ),
        ("Settled", BrokerFrame::Settled { consumer, up_to: 3 }),
        (
            "SettleFailed",
            BrokerFrame::SettleFailed {
                consumer,
                number: 4,
                error: ErrorBody::not_done(ErrorCode::Stale, "delivered in epoch 3, now 4"),
            },
        ),
        (
            "TakenBack",
            BrokerFrame::TakenBack {
                consumer,
                ranges: vec![OffsetRange::new(Offset(10), Offset(20))],
            },
        ),
        (
            "Duplicates",
            BrokerFrame::Duplicates {
                producer: ProducerHandle(1),
                ranges: vec![SeqRange { first: Seq(2), last: Seq(3) }],
            },
        ),
        ("LinkEpochs", BrokerFrame::LinkEpochs { consumer, starts: vec![(Epoch(4), Offset(20))] }),
        ("ConsumerClosed", BrokerFrame::ConsumerClosed { consumer, error: not_leader() }),
        ("Heartbeat", BrokerFrame::Heartbeat),
        ("Goodbye", BrokerFrame::Goodbye(ErrorBody::not_done(ErrorCode::ShuttingDown, "stopping"))),
    ];
    let accounts = super::accounts::responses().into_iter();
    frames.extend(accounts.map(|(name, answer)| (name, response(answer))));
    frames.extend(super::backup::responses().map(|(name, answer)| (name, response(answer))));
    frames.extend(super::balance::responses().map(|(name, answer)| (name, response(answer))));
    frames.extend(super::topology::responses().map(|(name, answer)| (name, response(answer))));
    frames.push(("PartitionedStreams", response(super::partitions::listing())));
    frames.push(("ReaderRole", super::partitions::role()));
    let recovery = super::leftovers::recovery_responses();
    frames.extend(recovery.map(|(name, answer)| (name, response(answer))));
    frames.extend(super::leftovers::responses().map(|(name, answer)| (name, response(answer))));
    frames.extend(super::salvage::responses().map(|(name, answer)| (name, response(answer))));
    frames.extend(super::sessions::responses().map(|(name, answer)| (name, response(answer))));
    let stats = super::stats::responses().into_iter();
    frames.extend(stats.map(|(name, answer)| (name, response(answer))));
    frames.extend(responses().into_iter().map(|(name, answer)| (name, response(answer))));
    frames
}

fn responses() -> Vec<(&'static str, Response)> {
    vec![
        ("Done", Response::Done),
        (
            "Declared",
            Response::Declared {
                created: true,
                queue: Box::new(summary()),
                warning: Some("2 replicas instead of 3".into()),
            },
        ),
        ("LastPublishingId", Response::LastPublishingId(Some(9))),
        ("Purged", Response::Purged { messages: 300 }),
        (
            "RelayCounts",
            Response::RelayCounts(RelayCounts {
                ready: 12,
                consumers: 2,
                ..RelayCounts::default()
            }),
        ),
        (
            "RelayCountsForLinks",
            Response::RelayCounts(RelayCounts {
                ready: 0,
                consumers: 2,
                has_demand: true,
                stream_end: 9,
            }),
        ),
        (
            "AmqpDeclarations",
            Response::AmqpDeclarations(vec![(
                Destination::Queue(name("q")),
                AmqpDeclaration { durable: true, arguments: "{}".to_owned() },
            )]),
        ),
        ("Pulled", Response::Pulled { total: 12, ready: None }),
        ("Pulled with ready", Response::Pulled { total: 12, ready: Some(3) }),
        (
            "Taken",
            Response::Taken {
                epoch: Epoch(4),
                held: vec![OffsetRange::new(Offset(10), Offset(12))],
            },
        ),
        (
            "Exchanges",
            Response::Exchanges(vec![
                (name("events"), ExchangeKind::Fanout),
                (name("orders"), ExchangeKind::Direct),
            ]),
        ),
        ("Queues", Response::Queues(vec![summary()])),
        ("Queue", Response::Queue { summary: Box::new(summary()), counts: Box::new(counts()) }),
        (
            "Bindings",
            Response::Bindings(vec![QueueBinding {
                exchange: name("events"),
                queue: name("orders"),
                routing_key: name("order.new"),
            }]),
        ),
        (
            "ExchangeSummaries",
            Response::ExchangeSummaries(vec![ExchangeSummary {
                name: name("events"),
                options: ExchangeOptions {
                    alternate: Some(name("lost")),
                    ..ExchangeKind::Headers.into()
                },
                bindings: 300,
                policy: None,
                given_alternate: None,
            }]),
        ),
        (
            "AllBindings",
            Response::AllBindings(vec![
                Binding {
                    arguments: arguments(),
                    ..Binding::of_queue(name("events"), name("orders"), name(""))
                },
                Binding {
                    destination: Destination::Exchange(name("copies")),
                    ..Binding::of_queue(name("events"), name("orders"), name("order.#"))
                },
            ]),
        ),
        (
            "Cluster",
            Response::Cluster(ClusterStatus {
                cluster: cluster(),
                brokers: vec![BrokerStatus {
                    address: address(1),
                    incarnation: "0123456789abcdef".into(),
                    version: "0.1.0".into(),
                    leads: 12,
                    copies: 30,
                    drain: None,
                }],
                coordinator_connected: true,
                session_timeout_ms: 6000,
                queues: 30,
                queues_without_leader: 0,
                queues_under_replicated: 1,
                absent: vec![AbsentBroker {
                    broker: BrokerId(2),
                    copies: 30,
                    drain: Some(Drain::Copies),
                }],
                controller: Some(BrokerId(1)),
                tombstones: Vec::new(),
            }),
        ),
        (
            "ClusterWithTombstones",
            Response::Cluster(ClusterStatus {
                cluster: cluster(),
                brokers: Vec::new(),
                coordinator_connected: true,
                session_timeout_ms: 6000,
                queues: 30,
                queues_without_leader: 0,
                queues_under_replicated: 1,
                absent: Vec::new(),
                controller: Some(BrokerId(1)),
                tombstones: vec![(BrokerId(2), 7)],
            }),
        ),
        (
            "Definitions",
            Response::Definitions(vec![(
                name("orders"),
                QueueOptions { min_isr: Some(2), ..QueueOptions::default() },
            )]),
        ),
        ("Settings", Response::Settings(vec![("heartbeat".into(), "20s".into())])),
        (
            "Users",
            Response::Users(vec![UserSummary {
                user: name("billing"),
                tags: vec![UserTag::Monitoring],
                permissions: vec![(VirtualHost::default(), permissions())],
            }]),
        ),
        ("Credentials", Response::Credentials(vec![(name("billing"), credentials())])),
        (
            "Browsed",
            Response::Browsed(Browsed {
                queue: queue(),
                epoch: Epoch(4),
                runs: vec![DeliveredRun {
                    first: Offset(10),
                    redelivered: true,
                    returns: 2,
                    time_ms: 1_700_000_000_000,
                    exchange: ExchangeName::default(),
                    routing_key: name("orders"),
                    messages: messages(),
                }],
                next: Offset(12),
                high_watermark: Offset(2000),
                states: None,
            }),
        ),
        (
            "Counted",
            Response::Counted(vec![QuotaUsage { of: QuotaKind::Queues, used: 12, most: 100_000 }]),
        ),
        (
            "Scheduled",
            Response::Backlog(BacklogResponse::Scheduled(ScheduledPage {
                queue: QueueId(uuid::Uuid::from_u128(1)),
                end: Offset(8),
                total: 2,
                messages: vec![ScheduledMessage { due_ms: 9, offset: Offset(4) }],
            })),
        ),
        ("Stream", Response::Backlog(BacklogResponse::Stream(stream_report()))),
        (
            "ReaderAttached",
            Response::ReaderAttached(ReaderAttached {
                progress: read_progress(),
                has_resumed: true,
            }),
        ),
        (
            "ReaderAttachedWithLineage",
            Response::ReaderAttached(ReaderAttached {
                progress: ReadProgress {
                    lineage: Some(Lineage::new(&[(Epoch(2), Offset(4))], Some(Offset(5)))),
                    ..read_progress()
                },
                has_resumed: true,
            }),
        ),
        ("Changed", Response::Backlog(BacklogResponse::Changed { messages: 2 })),
        (
            "Groups",
            Response::Backlog(BacklogResponse::Groups(GroupsReport {
                group_by: "routing-key".to_owned(),
                groups: 3,
                retrying_groups: 0,
                longest: vec![GroupSummary {
                    head: Offset(4),
                    tail: Offset(7),
                    messages: 2,
                    retry_at_ms: None,
                }],
                retrying: Vec::new(),
            })),
        ),
        (
            "MoveProgress",
            Response::MoveProgress(bellwether_protocol::client::MoveProgress::new(
                3,
                16,
                5,
                std::time::Duration::from_millis(100),
            )),
        ),
        (
            "IndexOverruns",
            Response::IndexOverruns(AffectedQueues {
                count: 2,
                first: vec![(name("/"), name("a"))],
            }),
        ),
        ("BlockedTransfers", Response::BlockedTransfers(vec![super::stats::blocked_transfer()])),
        (
            "BrokerConditions",
            Response::BrokerConditions(Box::new(super::stats::broker_conditions())),
        ),
        (
            "BrokerConditionsWithOpenPorts",
            Response::BrokerConditions(Box::new(super::stats::open_ports())),
        ),
        (
            "BrokerConditionsWithLoweredMinIsr",
            Response::BrokerConditions(Box::new(super::stats::lowered_min_isr())),
        ),
        (
            "BrokerConditionsWithRackFloor",
            Response::BrokerConditions(Box::new(super::stats::rack_floor())),
        ),
        (
            "BrokerConditionsWithLeftBehind",
            Response::BrokerConditions(Box::new(super::stats::left_behind())),
        ),
        (
            "PeerReport",
            Response::PeerReport(PeerReport {
                role: BrokerRole::Serving,
                may_have_skipped: true,
                is_unregistered: false,
            }),
        ),
        (
            "BrokerConditionsInAnUpgrade",
            Response::BrokerConditions(Box::new(super::stats::upgrading())),
        ),
        (
            "BrokerConditionsWithRetyped",
            Response::BrokerConditions(Box::new(super::stats::retyped())),
        ),
        ("UpgradeFinalized", Response::UpgradeFinalized { previous: 7, format: 8 }),
        ("ProducerAttached", Response::ProducerAttached { routes: false }),
        ("ProducerAttachedTold", Response::ProducerAttached { routes: true }),
        (
            "Plan",
            Response::Plan {
                moves: vec![PlannedMove {
                    virtual_host: name("/"),
                    queue: name("orders"),
                    what: MoveKind::Copy,
                    from: Some(BrokerId(1)),
                    to: BrokerId(4),
                }],
                more: false,
            },
        ),
        (
            "Stuck",
            Response::Stuck(Stuck {
                takers: vec![BrokerId(1), BrokerId(2)],
                queues: vec![StuckQueues {
                    what: MoveKind::Copy,
                    missing: false,
                    copies: 3,
                    queues: AffectedQueues { count: 12, first: vec![(name("/"), name("orders"))] },
                }],
            }),
        ),
        (
            "QueuesUnderPolicy",
            Response::Queues(vec![QueueSummary { policy: Some(name("limits")), ..summary() }]),
        ),
        ("Exclusive", Response::Exclusive { queue: name("bellwether.gen-1") }),
        ("Policies", Response::Policies(vec![policy()])),
        (
            "QueuesWithConsumerTimeout",
            Response::Queues(vec![QueueSummary { consumer_timeout_ms: Some(2_000), ..summary() }]),
        ),
        ("QueuesTainted", Response::Queues(vec![QueueSummary { tainted: true, ..summary() }])),
        (
            "ConsumerAttached",
            Response::ConsumerAttached(ConsumerAttached {
                epoch: Epoch(4),
                queue: queue(),
                held: vec![OffsetRange::new(Offset(20), Offset(21))],
                settled: vec![OffsetRange::new(Offset(21), Offset(22))],
            }),
        ),
        ("Condition", Response::Condition(Box::new(condition()))),
        ("ConditionCleared", Response::Condition(Box::new(cleared()))),
        ("Replica", Response::Replica(Box::new(replica()))),
        ("ConditionWithTerm", Response::Condition(Box::new(condition_with_term()))),
        ("ReplicaCounted", Response::Replica(Box::new(replica_counted()))),
        (
            "Elections",
            Response::Elections(vec![ElectionReport {
                virtual_host: VirtualHost::default(),
                queue: name("orders"),
                epoch: Epoch(4),
                at_ms: 1_700_000_000_000,
                from: None,
                to: life(),
                trigger: "resigned".into(),
                why: Some("its disk failed".into()),
                took_ms: 34,
            }]),
        ),
        ("Recovered", Response::Recovered(Box::new(summary()))),
        (
            "Attention",
            Response::Attention(Box::new(HealthReport {
                broker: BrokerId(1),
                store_failed: false,
                disk_full: true,
                stopped: vec![StoppedReplica {
                    virtual_host: VirtualHost::default(),
                    queue: name("orders"),
                    why: "its log is damaged".into(),
                }],
                stopped_count: 1,
                without_leader: AffectedQueues {
                    count: 1,
                    first: vec![(VirtualHost::default(), name("orders"))],
                },
                tainted: AffectedQueues::default(),
                below_min_isr: AffectedQueues::default(),
                under_replicated: AffectedQueues::default(),
                ..HealthReport::healthy(BrokerId(1))
            })),
        ),
        (
            "AttentionDiskLow",
            Response::Attention(Box::new(HealthReport {
                disk_low: true,
                ..HealthReport::healthy(BrokerId(1))
            })),
        ),
        (
            "AttentionDamage",
            Response::Attention(Box::new(HealthReport {
                damage: 3,
                ..HealthReport::healthy(BrokerId(1))
            })),
        ),
        (
            "AttentionDiskStalled",
            Response::Attention(Box::new(HealthReport {
                disk_stalled: true,
                ..HealthReport::healthy(BrokerId(1))
            })),
        ),
        (
            "AttentionCertificate",
            Response::Attention(Box::new(HealthReport {
                journal_starved: true,
                memory_above_limit: true,
                certificate_refused: true,
                certificate_ends: Some(1_700_000_000),
                ..HealthReport::healthy(BrokerId(1))
            })),
        ),
    ]
}

fn condition() -> QueueCondition {
    QueueCondition {
        queue: summary(),
        version: 7,
        fresh: true,
        leader: Some(life()),
        isr: vec![member()],
        replicas_wanted: 3,
        min_isr_wanted: 2,
        live: vec![LiveBroker { life: life(), address: "127.0.0.1:7671".into() }],
        resigned: Some(Resigned { by: life(), why: "its disk failed".into() }),
        committed: Some(CommittedNote {
            end: Offset(120),
            enqueued: 100,
            settled: 40,
            at_ms: 1_700_000_000_000,
            term: None,
        }),
        taint: Some(TaintNote {
            epoch: Epoch(4),
            by: life(),
            at_ms: 1_700_000_000_000,
            end: Offset(110),
            lost: 8,
            more: true,
            cleared: None,
        }),
        drained: vec![(BrokerId(2), Drain::Leaderships)],
    }
}

fn cleared() -> QueueCondition {
    let mut condition = condition();
    let by = "user ops".into();
    condition.taint.as_mut().expect("it is tainted").cleared =
        Some(TaintCleared { at_ms: 1_700_000_360_000, by });
    condition
}

fn condition_with_term() -> QueueCondition {
    let mut condition = condition();
    if let Some(note) = &mut condition.committed {
        note.term = Some((Epoch(3), Offset(60)));
    }
    condition
}

fn replica_counted() -> ReplicaStatus {
    let mut replica = replica();
    if let Some(copy) = &mut replica.copy {
        (copy.epoch_start, copy.enqueued_below) = (Some(Offset(90)), Some(70));
    }
    replica
}

fn replica() -> ReplicaStatus {
    ReplicaStatus {
        broker: BrokerId(2),
        copy: Some(ReplicaDetail {
            member: member(),
            role: ReplicaRole::Serves,
            why: None,
            starved: true,
            last_epoch: Some(Epoch(4)),
            log_start: Offset(1),
            log_end: Offset(120),
            durable: Offset(119),
            high_watermark: Offset(118),
            heard_committed: Offset(118),
            enqueued: 100,
            counted: true,
            last_message_ms: Some(1_700_000_000_000),
            others: vec![FollowerHealth {
                member: member(),
                in_sync: true,
                gone: true,
                durable: Some(Offset(117)),
            }],
            epoch_start: None,
            enqueued_below: None,
        }),
    }
}
