//! Scaling against a model of a release and its brokers, which asserts G1 at every step.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeSet;

use bellwether_client::BrokerId;
use futures::FutureExt as _;
use serde_json::{Value, json};

use super::objects::{List, Scale};
use super::release::claims_of;
use super::scale::{self, Brokers, Claims, Release};
use crate::outcome::Failure;

const QUEUE_REPLICAS: usize = 3;

#[derive(Default)]
struct State {
    replicas: u32,
    claims: Claims,
    known: BTreeSet<BrokerId>,
    with_data: BTreeSet<BrokerId>,
    retired: BTreeSet<BrokerId>,
    is_down: bool,
    /// The job is killed after this many more calls.
    calls_left: Option<u32>,
    /// Somebody sets this size while the job waits for a broker.
    resized_to: Option<u32>,
}

impl State {
    fn resize(&mut self, replicas: u32) {
        self.replicas = replicas;
        for broker in (1..=replicas).map(BrokerId) {
            self.claims.uids.insert(broker, broker.to_string());
            self.known.insert(broker);
            if !self.retired.contains(&broker) {
                self.with_data.insert(broker);
            }
        }
    }
}

#[derive(Default)]
struct World(RefCell<State>);

impl World {
    fn of(replicas: u32) -> World {
        let world = World::default();
        world.state().resize(replicas);
        world
    }

    fn state(&self) -> RefMut<'_, State> {
        self.0.borrow_mut()
    }

    fn call(&self) -> Result<RefMut<'_, State>, Failure> {
        let mut state = self.state();
        if let Some(left) = &mut state.calls_left {
            *left = left.checked_sub(1).ok_or(Failure::Interrupted)?;
        }
        Ok(state)
    }

    fn call_brokers(&self) -> Result<RefMut<'_, State>, Failure> {
        let state = self.call()?;
        if state.is_down { Err(Failure::not_done("down")) } else { Ok(state) }
    }

    fn scale(&self, wanted: u32) -> Result<(), Failure> {
        scale::run(self, self, wanted).now_or_never().expect("the model never waits")
    }

    fn assert_serves_with(&self, count: u32) {
        let state = self.state();
        assert_eq!(state.replicas, count);
        assert_eq!(state.claims.uids.len(), count as usize);
        assert!(state.retired.iter().all(|broker| broker.0 > count), "{:?}", state.retired);
    }
}

impl Release for World {
    async fn replicas(&self) -> Result<Option<u32>, Failure> {
        Ok(Some(self.call()?.replicas))
    }

    async fn set_replicas(&self, replicas: u32) -> Result<(), Failure> {
        let mut state = self.call()?;
        assert!(state.with_data.iter().all(|broker| broker.0 <= replicas), "a needed pod stops");
        state.resize(replicas);
        Ok(())
    }

    async fn claims(&self) -> Result<Claims, Failure> {
        Ok(self.call()?.claims.clone())
    }

    async fn set_retired_above(&self, id: u32) -> Result<(), Failure> {
        self.call()?.claims.retired_above = Some(id);
        Ok(())
    }

    async fn delete_claim(&self, broker: BrokerId, uid: &str) -> Result<(), Failure> {
        let mut state = self.call()?;
        assert!(broker.0 > state.replicas, "a pod uses the claim");
        assert!(state.retired.contains(&broker) && !state.with_data.contains(&broker));
        assert_eq!(state.claims.uids.remove(&broker).as_deref(), Some(uid));
        Ok(())
    }
}

impl Brokers for World {
    async fn connect(&self) -> Result<(), Failure> {
        self.call_brokers().map(drop)
    }

    async fn retire(&self, broker: BrokerId) -> Result<bool, Failure> {
        let mut state = self.call_brokers()?;
        let is_known = state.known.contains(&broker);
        if is_known {
            state.retired.insert(broker);
        }
        Ok(is_known)
    }

    async fn reinstate(&self, broker: BrokerId) -> Result<(), Failure> {
        self.call_brokers()?.retired.remove(&broker);
        Ok(())
    }

    async fn obstacles(&self, _: BrokerId) -> Result<Vec<String>, Failure> {
        let state = self.call_brokers()?;
        let is_too_small = state.known.difference(&state.retired).count() < QUEUE_REPLICAS;
        Ok(Vec::from_iter(is_too_small.then(|| "a replica has nowhere to go".to_owned())))
    }

    async fn wait_until_empty(&self, broker: BrokerId) -> Result<(), Failure> {
        let mut state = self.call_brokers()?;
        assert!(state.retired.contains(&broker), "the wait would never end");
        state.with_data.remove(&broker);
        if let Some(replicas) = state.resized_to {
            state.resize(replicas);
        }
        Ok(())
    }
}

#[test]
fn a_run_that_is_killed_at_any_step_can_be_finished_or_undone() {
    for next in 3..=6 {
        for calls in 0.. {
            let world = World::of(5);
            world.state().calls_left = Some(calls);
            let first = world.scale(3);
            world.state().calls_left = None;
            world.scale(next).unwrap();
            world.assert_serves_with(next);
            if !matches!(first, Err(Failure::Interrupted)) {
                first.unwrap();
                break;
            }
        }
    }
}

#[test]
fn brokers_are_reinstated_although_their_pods_started_before_the_job() {
    let world = World::of(5);
    world.scale(3).unwrap();
    for replicas in [4, 5] {
        world.state().resize(replicas);
        world.scale(replicas).unwrap();
        world.assert_serves_with(replicas);
    }
}

#[test]
fn retired_brokers_without_a_mark_are_reinstated() {
    let world = World::of(3);
    world.state().retired.insert(BrokerId(4));
    world.scale(4).unwrap();
    world.assert_serves_with(4);
}

#[test]
fn too_few_brokers_for_the_queues_change_nothing() {
    let world = World::of(5);
    let refusal = format!("{:?}", world.scale(2));
    assert!(refusal.contains("cannot move to 2 brokers"), "{refusal}");
    world.assert_serves_with(5);
}

#[test]
fn only_a_change_of_the_brokers_needs_the_cluster() {
    let world = World::of(5);
    world.state().is_down = true;
    for stopped_at in [5, 3, 0] {
        world.state().replicas = stopped_at;
        world.scale(5).unwrap();
        world.assert_serves_with(5);
    }
    world.scale(3).unwrap_err();
    world.assert_serves_with(5);
    world.scale(5).unwrap();
}

#[test]
fn an_unknown_claim_and_an_operators_retirement_stay() {
    let world = World::of(5);
    world.state().claims.uids.insert(BrokerId(9), "unknown".to_owned());
    world.state().retired.insert(BrokerId(2));
    world.scale(4).unwrap();
    world.scale(5).unwrap();
    assert!(world.state().claims.uids.contains_key(&BrokerId(9)));
    assert_eq!(world.state().retired, BTreeSet::from([BrokerId(2)]));
}

#[test]
fn a_late_job_leaves_a_newer_size_and_its_claims_alone() {
    for size_at_start in [5, 3] {
        let world = World::of(5);
        world.state().replicas = size_at_start;
        world.state().resized_to = Some(6);
        world.scale(3).unwrap_err();
        assert_eq!(world.state().replicas, 6);
        assert_eq!(world.state().claims.uids.len(), 6);
    }
}

fn parsed_claims(claims: &[(&str, Value)]) -> Claims {
    let item = |(name, labels): &(&str, Value)| {
        json!({
            "metadata": { "name": name, "uid": name, "labels": labels },
            "spec": { "dataSource": { "name": "data-mq-7" } },
        })
    };
    let list = json!({ "items": Vec::from_iter(claims.iter().map(item)) });
    let list: List = serde_json::from_value(list).unwrap();
    claims_of("mq", list.items.into_iter().map(|item| item.metadata).collect())
}

#[test]
fn only_the_claims_of_the_stateful_set_count() {
    let names = [
        "data-mq-0",
        "data-mq-10",
        "data-mq-zookeeper-4",
        "data-mq-2-4",
        "data-mq-04",
        "data-mq2-4",
    ];
    let claims = parsed_claims(&names.map(|name| (name, json!({}))));
    assert_eq!(Vec::from_iter(claims.uids.into_keys()), [BrokerId(1), BrokerId(11)]);
    assert_eq!(claims.retired_above, None);
}

#[test]
fn the_mark_is_read_from_the_first_claim() {
    let marked = ("data-mq-0", json!({ "bellwether/retired-above": "5" }));
    assert_eq!(parsed_claims(&[marked]).retired_above, Some(5));
}

#[test]
fn a_scale_without_replicas_is_zero() {
    assert_eq!(serde_json::from_str::<Scale>(r#"{"spec":{}}"#).unwrap().spec.replicas, 0);
}
