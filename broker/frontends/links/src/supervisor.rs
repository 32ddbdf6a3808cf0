//! The supervisor: keeps this broker's running links equal to its share of the plan.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_cluster::config::LinkHosts;
use bellwether_cluster::metadata::Catalog;
use bellwether_cluster::stats::LinkDirectory;
use bellwether_protocol::client::stats::LinkStats;
use bellwether_protocol::ids::BrokerId;
use bellwether_telemetry::beat;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{sleep, timeout};
use tracing::info;

use super::host::Context;
use super::plan::{Inputs, Plan};
use super::runner::Runner;

/// How often the catalog's version is checked. Changes in between share one new plan.
const TICK: Duration = Duration::from_millis(50);

/// How often the rates and the metrics are updated.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// After a scan of the catalog, the next one waits this many times as long as it took.
const SCAN_PAUSE_FACTOR: u32 = 20;

pub struct Supervisor {
    catalog: Catalog,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    planner: Planner,
    plan: Plan,
    /// The runners have yet to follow `plan`.
    is_plan_new: bool,
    /// By id. A link restarts only once its earlier runner has ended.
    runners: BTreeMap<String, Runner>,
    is_closed: bool,
}

/// Makes a new plan whenever the catalog calls for one.
#[derive(Default)]
struct Planner {
    /// The catalog at the last scan.
    scanned: Option<CatalogSummary>,
    /// The inputs of the current plan.
    inputs: Inputs,
}

/// The parts of the catalog that are cheap to read. The inputs change only when these do.
#[derive(PartialEq)]
struct CatalogSummary {
    sources_version: u64,
    brokers: Vec<BrokerId>,
    hosts: LinkHosts,
}

impl Supervisor {
    pub fn new(catalog: Catalog) -> Supervisor {
        Supervisor { catalog, state: Mutex::default() }
    }

    /// Never returns.
    #[inline(never)]
    pub fn run(self: Arc<Self>, context: Context) -> BoxFuture<'static, ()> {
        Box::pin(self.keep_reconciling(context))
    }

    async fn keep_reconciling(self: Arc<Self>, context: Context) {
        let context = Arc::new(context);
        let mut changes = self.catalog.changes();
        let mut source_changes = self.catalog.links().source_changes();
        let mut sampled_at = Instant::now();
        loop {
            let began = Instant::now();
            self.replanned().reconcile(&context);
            if sampled_at.elapsed() >= SAMPLE_INTERVAL {
                sampled_at = began;
                let samples = self.state().runners.values_mut().map(Runner::sample).collect();
                context.metrics.links.store(Arc::new(samples));
            }
            let pause = began.elapsed() * SCAN_PAUSE_FACTOR;
            sleep(pause.clamp(TICK, SAMPLE_INTERVAL)).await;
            let runs_links = !self.state().runners.is_empty();
            if !runs_links {
                tokio::select! {
                    Ok(()) = changes.changed() => {}
                    Ok(()) = source_changes.changed() => {}
                    () = beat::sleep(SAMPLE_INTERVAL) => {}
                }
            }
        }
    }

    /// Stops all links for good, and gives them `limit` to ack what their targets have confirmed.
    pub async fn close(&self, limit: Duration) {
        let runners = {
            let mut state = self.state();
            state.is_closed = true;
            std::mem::take(&mut state.runners)
        };
        let clean_up = None;
        for runner in runners.values() {
            if !runner.is_stopping() {
                runner.stop(clean_up);
            }
        }
        let ended = async {
            while !runners.values().all(Runner::has_ended) {
                sleep(TICK).await;
            }
        };
        if timeout(limit, ended).await.is_err() {
            info!("some links did not stop in time");
        }
    }

    /// The state, with a plan of all that the catalog has now. A change of links is answered once
    /// every broker's catalog has it, so a listing from this plan is never behind such an answer.
    fn replanned(&self) -> MutexGuard<'_, State> {
        let mut state = self.state();
        if let Some(plan) = state.planner.new_plan(&self.catalog) {
            state.plan = plan;
            state.is_plan_new = true;
        }
        state
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Planner {
    /// Returns `None` while the current plan holds, or the catalog is incomplete.
    fn new_plan(&mut self, catalog: &Catalog) -> Option<Plan> {
        let summary = CatalogSummary {
            sources_version: catalog.links().sources_version(),
            brokers: catalog.links().runners(),
            hosts: catalog.broker_config().link_hosts.clone(),
        };
        if !catalog.is_complete() || self.scanned.as_ref() == Some(&summary) {
            return None;
        }
        let inputs = Inputs {
            sources: catalog.links().sources(),
            brokers: summary.brokers.clone(),
            hosts: summary.hosts.clone(),
        };
        let has_changed = inputs != self.inputs;
        self.scanned = Some(summary);
        self.inputs = inputs;
        has_changed.then(|| Plan::new(&self.inputs))
    }
}

impl State {
    fn reconcile(&mut self, context: &Arc<Context>) {
        let before = self.runners.len();
        self.runners.retain(|_, runner| !runner.has_ended());
        let is_plan_new = std::mem::take(&mut self.is_plan_new);
        if !is_plan_new && self.runners.len() == before {
            return;
        }
        for runner in self.runners.values() {
            if runner.is_stopping() || !self.plan.contains(runner.planned()) {
                runner.stop(self.plan.clean_up_after(runner.planned()));
            }
        }
        let me = Some(context.declarations.catalog().me());
        for (id, planned) in &self.plan.links {
            if planned.row.broker == me && !self.is_closed && !self.runners.contains_key(id) {
                self.runners.insert(id.clone(), Runner::start(planned.clone(), context.clone()));
            }
        }
    }
}

impl LinkDirectory for Supervisor {
    fn planned(&self) -> Vec<LinkStats> {
        fn order(link: &LinkStats) -> impl Ord {
            (&link.virtual_host, link.kind, &link.name, link.target.resource())
        }
        let mut rows =
            Vec::from_iter(self.replanned().plan.links.values().map(|it| it.row.clone()));
        rows.sort_by(|one, two| order(one).cmp(&order(two)));
        rows
    }

    fn report(&self, ids: &[String]) -> Vec<LinkStats> {
        let State { plan, runners, .. } = &mut *self.replanned();
        let asked = runners.iter_mut().filter(|(id, _)| ids.contains(id));
        // The runner of a replaced definition would report that definition until it has ended.
        let current = asked.filter(|(_, runner)| plan.contains(runner.planned()));
        current.map(|(_, runner)| runner.sample()).collect()
    }
}
