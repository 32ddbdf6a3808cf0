//! Operator requests (explain, recover, clear a taint) against an embedded coordinator.

use bellwether_coordinator::coordinator::Write;
use bellwether_coordinator::records::{LeaderHistory, UncleanElection};
use bellwether_protocol::client::Recover;
use bellwether_protocol::error::Outcome;
use bellwether_protocol::ids::{BrokerId, Member, Offset, StoreId};
use bellwether_protocol::names::UserName;
use bellwether_replication::ForceError;
use bellwether_shard::shard::input::ForceLeaderRequest;
use uuid::Uuid;

use super::*;

fn member(broker: u32) -> Member {
    Member { broker: BrokerId(broker), store: StoreId(Uuid::from_u128(u128::from(broker))) }
}

impl TestBroker {
    /// The state in the coordinator, read through another session.
    async fn held(&self, queue: QueueId) -> (QueueState, Version) {
        self.session.sync().await.unwrap();
        let document = self.session.read(&paths::queue_state(queue)).await.unwrap().unwrap();
        (QueueState::parse(&document.bytes).unwrap(), document.version)
    }

    pub(super) async fn holds(&self, queue: QueueId, change: impl Fn(QueueState) -> QueueState) {
        let (state, version) = self.held(queue).await;
        let bytes = change(state).to_bytes();
        let write = Write::Set { path: paths::queue_state(queue), bytes, version };
        self.session.write(vec![write]).await.unwrap();
        let seen = |catalog: &Catalog| {
            catalog.tree().queue(queue).is_some_and(|(_, _, seen)| seen > version)
        };
        self.until_seen(seen).await;
    }

    /// Polls, because a state change alone does not wake those waiting for leaders or routes.
    async fn until_seen(&self, seen: impl Fn(&Catalog) -> bool) {
        let waited = async {
            while !seen(&self.catalog) {
                self.catalog.try_catch_up(TEST_TIMEOUT).await;
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, waited).await.expect("the catalog catches up");
    }
}

/// A state whose leader is gone. Another broker is in the ISR, and the local replica is not.
fn lost(state: QueueState) -> QueueState {
    let isr = vec![member(7), member(8)];
    QueueState {
        leader: Some(incarnation_of(7)),
        isr,
        replicas: [7, 8, 1].map(BrokerId).to_vec(),
        ..state
    }
}

fn order(name: &str, version: Version) -> Recover {
    Recover {
        queue: queue(name),
        version: u32::try_from(version.0).unwrap(),
        last_epoch: Some(Epoch(1)),
        log_end: Offset(5),
        given_up: vec![member(7), member(8)],
        lost: 3,
        more: true,
    }
}

/// The state that the local replica would propose.
fn forced(world: &TestBroker, state: &QueueState) -> QueueState {
    let taint = UncleanElection {
        epoch: Epoch(2),
        by: world.me,
        at_ms: 1,
        end: Offset(5),
        lost: 3,
        maybe_more_lost: true,
        cleared: None,
    };
    let history = Box::new(LeaderHistory {
        unclean_election: Some(taint),
        ..LeaderHistory::clone(&state.history)
    });
    let (epoch, leader, isr) = (Epoch(2), Some(world.me), vec![member(1)]);
    QueueState { epoch, leader, isr, min_isr: 1, history, ..state.clone() }
}

async fn next_order(world: &TestBroker) -> ForceLeaderRequest {
    let next = world.shard.next(|input| match input {
        ShardInput::Force(order) => Some(*order),
        _ => None,
    });
    next.await
}

#[tokio::test]
async fn election_history_starts_with_the_declaration_and_lists_the_newest_first() {
    let world = TestBroker::new().await;
    world.declare("a").await;
    let id = world.declare("b").await;
    world
        .holds(id, |state| {
            let mut later = state.history.elections[0].clone();
            later.at_ms += 1_000_000;
            later.epoch = Epoch(2);
            QueueState {
                epoch: Epoch(2),
                history: Box::new(state.history.clone().with_election(later)),
                ..state
            }
        })
        .await;
    let shown = |queue, limit| {
        let elections = world.catalog.elections(&host(), queue, limit).unwrap();
        elections.iter().map(|e| (e.queue.to_string(), e.epoch.0)).collect::<Vec<_>>()
    };
    assert_eq!(shown(None, 1), [("b".to_owned(), 2)]);
    assert_eq!(shown(None, 10).len(), 3);
    assert_eq!(shown(Some(&queue("a")), 10), [("a".to_owned(), 1)]);
    let nowhere = world.catalog.elections(&host(), Some(&queue("c")), 10).unwrap_err();
    assert_eq!(nowhere.code, ErrorCode::NoSuchQueue);
}

#[tokio::test]
async fn queues_that_need_an_operator_are_counted_and_listed_up_to_a_limit() {
    let world = TestBroker::new().await;
    for name in ["a", "b", "c"] {
        let id = world.declare(name).await;
        if name != "c" {
            world.holds(id, |state| lost(forced(&world, &state))).await;
        }
    }
    let attention = world.catalog.health_issues(1);
    for troubled in [&attention.without_leader, &attention.tainted, &attention.below_min_isr] {
        assert_eq!(troubled.count, 2, "{attention:?}");
        assert_eq!(troubled.first, [(host(), queue("a"))]);
    }
    assert_eq!(attention.under_replicated.count, 0);
}

#[tokio::test]
async fn last_known_queue_state_is_shown_without_the_coordinator() {
    let world = TestBroker::new().await;
    world.declare("orders").await;
    assert!(world.catalog.condition(&host(), &queue("orders")).await.unwrap().fresh);
    world.set_connected(false);
    let heard = world.catalog.condition(&host(), &queue("orders")).await.unwrap();
    assert_eq!((heard.fresh, heard.leader), (false, Some(world.me)));
}

#[tokio::test]
async fn recover_request_for_an_outdated_state_reaches_no_replica() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    let (_, shown) = world.held(id).await;
    world.holds(id, lost).await;
    let refused = world.declarations.recover(&host(), order("orders", shown)).await.unwrap_err();
    assert_eq!((refused.code, refused.outcome), (ErrorCode::Changed, Outcome::NotDone));
}

#[tokio::test]
async fn recover_request_passes_the_state_to_the_replica_and_reports_the_stored_result() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    world.holds(id, lost).await;
    register(&*world.session, incarnation_of(8)).await;
    let (state, version) = world.held(id).await;
    let (declarations, host) = (world.declarations.clone(), host());
    let copy = async {
        let asked = next_order(&world).await;
        assert_eq!((asked.version, asked.gone), (version, Some(incarnation_of(7))));
        assert_eq!(
            asked.order.must_reply,
            [incarnation_of(8)],
            "broker 7 is not live and must not be waited for"
        );
        let proposal = forced(&world, &asked.state);
        let bytes = proposal.to_bytes();
        asked.reply.send(Ok(Box::new(proposal))).unwrap();
        let write = Write::Set { path: paths::queue_state(id), bytes, version };
        world.session.write(vec![write]).await.unwrap();
    };
    let (now, ()) = tokio::join!(declarations.recover(&host, order("orders", version)), copy);
    let now = now.unwrap();
    assert_eq!((now.leader, now.epoch, now.min_isr), (Some(BrokerId(1)), Epoch(2), 1));
    assert_eq!(state.epoch, Epoch(1));
}

/// An ISR member returns and wins an election first.
#[tokio::test]
async fn recover_request_preempted_by_another_election_is_reported_as_not_done() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    world.holds(id, lost).await;
    let (_, version) = world.held(id).await;
    let (declarations, host) = (world.declarations.clone(), host());
    let copy = async {
        let asked = next_order(&world).await;
        let proposal = forced(&world, &asked.state);
        let (epoch, leader) = (Epoch(2), Some(incarnation_of(8)));
        let elected = QueueState { epoch, leader, ..asked.state };
        let write = Write::Set { path: paths::queue_state(id), bytes: elected.to_bytes(), version };
        world.session.write(vec![write]).await.unwrap();
        asked.reply.send(Ok(Box::new(proposal))).unwrap();
    };
    let (refused, ()) = tokio::join!(declarations.recover(&host, order("orders", version)), copy);
    let refused = refused.unwrap_err();
    assert_eq!((refused.code, refused.outcome), (ErrorCode::Changed, Outcome::NotDone));
}

#[tokio::test]
async fn recover_request_refused_by_the_replica_is_refused() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    world.holds(id, lost).await;
    let (_, version) = world.held(id).await;
    let (declarations, host) = (world.declarations.clone(), host());
    let copy = async {
        let asked = next_order(&world).await;
        asked.reply.send(Err(ForceError::InSync(BrokerId(8)))).unwrap();
    };
    let (refused, ()) = tokio::join!(declarations.recover(&host, order("orders", version)), copy);
    assert_eq!(refused.unwrap_err().code, ErrorCode::InSyncCopyLives);
}

/// An abandoned member returns, catches up and rejoins the ISR before the state is read again.
#[tokio::test]
async fn applied_recover_request_is_reported_as_done_although_other_members_are_back() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    world.holds(id, lost).await;
    let (_, version) = world.held(id).await;
    let (declarations, host) = (world.declarations.clone(), host());
    let copy = async {
        let asked = next_order(&world).await;
        let proposal = forced(&world, &asked.state);
        let whole = QueueState { isr: vec![member(1), member(8)], ..proposal.clone() };
        for (state, version) in [(&proposal, version.0), (&whole, version.0 + 1)] {
            let (path, bytes) = (paths::queue_state(id), state.to_bytes());
            let write = Write::Set { path, bytes, version: Version(version) };
            world.session.write(vec![write]).await.unwrap();
        }
        asked.reply.send(Ok(Box::new(proposal))).unwrap();
    };
    let (now, ()) = tokio::join!(declarations.recover(&host, order("orders", version)), copy);
    assert_eq!(now.unwrap().in_sync, [1, 8].map(BrokerId));
}

#[tokio::test]
async fn outcome_of_a_recover_request_is_unknown_once_the_state_no_longer_shows_it() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    let (_, version) = world.held(id).await;
    let (declarations, host) = (world.declarations.clone(), host());
    let copy = async {
        let asked = next_order(&world).await;
        // The local leader continues alone, and the controller changes the replica set twice.
        let proposal = QueueState { isr: vec![member(1)], min_isr: 1, ..asked.state.clone() };
        for (other, version) in [(8, version.0), (9, version.0 + 1)] {
            let replicas = [1, other].map(BrokerId).to_vec();
            let state =
                QueueState { replicas, isr: vec![member(1), member(7)], ..asked.state.clone() };
            let (path, bytes) = (paths::queue_state(id), state.to_bytes());
            let write = Write::Set { path, bytes, version: Version(version) };
            world.session.write(vec![write]).await.unwrap();
        }
        asked.reply.send(Ok(Box::new(proposal))).unwrap();
    };
    let (answer, ()) = tokio::join!(declarations.recover(&host, order("orders", version)), copy);
    assert_eq!(answer.unwrap_err().outcome, Outcome::Unknown);
}

#[tokio::test]
async fn taint_is_cleared_once_records_the_user_and_stays_in_the_history() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    let (host, name) = (host(), queue("orders"));
    let clear = |epoch, user: Option<&'static str>| {
        let user = user.map(|user| UserName::new(user).unwrap());
        let (declarations, host, name) = (&world.declarations, &host, &name);
        async move { declarations.clear_taint(host, name, Epoch(epoch), user.as_ref()).await }
    };
    let refused = clear(2, None).await.unwrap_err();
    assert_eq!((refused.code, refused.outcome), (ErrorCode::NothingToRecover, Outcome::NotDone));

    world.holds(id, |state| forced(&world, &state)).await;
    assert_eq!(world.catalog.health_issues(9).tainted.count, 1);
    let refused = clear(1, None).await.unwrap_err();
    assert_eq!(
        refused.code,
        ErrorCode::Changed,
        "clearing a different taint must be refused: {}",
        refused.message
    );
    // The reply is lost. The retry finds the change applied and does not repeat it.
    world.faults().lose_replies(1);
    clear(2, Some("ops")).await.unwrap();
    clear(2, Some("late")).await.unwrap();
    assert_eq!(world.catalog.health_issues(9).tainted.count, 0);

    let (state, _) = world.held(id).await;
    let taint = state
        .history
        .unclean_election
        .as_ref()
        .expect("the unclean election must stay recorded to tell older logs apart");
    assert_eq!((taint.epoch, taint.lost), (Epoch(2), 3));
    assert_eq!(taint.cleared.as_ref().map(|cleared| cleared.by.as_str()), Some("user ops"));
    let shown = world.catalog.elections(&host, Some(&name), 1).unwrap();
    assert_eq!((shown[0].trigger.as_str(), shown[0].to), ("taint cleared", world.me));
    let why = shown[0].why.as_deref().unwrap();
    assert_eq!(why, "by user ops; 3 confirmed messages are known to be lost, perhaps more");
    let condition = world.catalog.condition(&host, &name).await.unwrap();
    assert_eq!(condition.taint.unwrap().cleared.unwrap().by, "user ops");
}
