//! The plan of an import: the changes that make the cluster match a file, checked in advance.
//!
//! Virtual hosts are filled first and users last, so that nobody logs in to half a topology. The
//! importing user's own account changes at the very end, because a new password closes its
//! connections.

mod accounts;
mod apply;
mod cluster_name;
mod host;
mod parameters;
mod sessions;

use std::collections::BTreeMap;

use bellwether_client::admin::{Account, UserName, VirtualHostSummary, tag};
use bellwether_client::{Client, VirtualHost};

use crate::Document;
use crate::cluster::{Cluster, Error, Snapshot};
use crate::document::Host;
use crate::policy_effect::{is_policy_step, plan_policies};
use crate::report::{Action, Change, Kind, Object, Report, bulleted};
use crate::sessions::Session;
use crate::steps::{CONCURRENCY, Checks, Operation, Step};

/// Declarations and binds in flight at once, unless a broker must count them one by one. Each waits
/// for several round trips to ZooKeeper, which it shares with the others.
const TOPOLOGY_CONCURRENCY: usize = 128;

/// What to do about a user, permission, policy or virtual host that exists and differs. A queue or
/// exchange that differs is never replaced, and refuses the import unless it is skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    Refuse,
    Replace,
    /// Like `Replace`, and skips a queue or exchange that differs.
    ReplaceOrSkip,
}

/// How the importing user has logged in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Login {
    /// With the native protocol, or anonymously. SCRAM cannot use a RabbitMQ hash.
    Native,
    /// Over HTTP. The user may be the built-in guest, who has no account.
    Http(UserName),
}

/// A checked plan.
pub struct Import {
    report: Report,
    hosts: Vec<HostPlan>,
    /// Stages of the cluster's name, the users and their permissions.
    accounts: Vec<Stage>,
    /// The importing user, unless the client is anonymous.
    importer: Option<Account>,
    skipped_queues: usize,
    /// Declarations and binds in flight at once.
    concurrency: usize,
}

/// Steps that may run at the same time, in chains. The steps of one chain write the same document,
/// so they run in order.
type Stage = Vec<Vec<Step>>;

struct HostPlan {
    name: VirtualHost,
    /// The virtual host itself, the staging of its policies, and limits that make room for its queues.
    puts: Vec<Step>,
    declarations: Stage,
    bindings: Stage,
    /// MQTT sessions, by client id.
    sessions: BTreeMap<String, Session>,
    /// The policies and operator policies, which follow the routes of their dead letters.
    policies: Vec<Step>,
    /// They follow the topology of all virtual hosts, because a shovel declares missing queues.
    parameters: Vec<Step>,
    /// Whether the importing user needs permissions there for the duration of the import. In
    /// RabbitMQ an administrator imports without any.
    needs_access: bool,
}

impl Import {
    /// Compares `document` with the cluster, and asks it whether it would accept every change.
    ///
    /// # Errors
    /// [`Error`] lists the conflicts. Nothing was changed.
    pub async fn plan(
        cluster: &impl Cluster,
        document: Document,
        existing: Existing,
        login: Login,
    ) -> Result<Import, Error> {
        let client = connect(cluster, &VirtualHost::default()).await?;
        let importer = client.whoami().await?;
        if importer.as_ref().is_some_and(|account| !account.has_any_tag(&[tag::ADMINISTRATOR])) {
            return Err(Error::Refused("an import requires the administrator tag".to_owned()));
        }
        let Document { hosts, users, grants, topics, cluster_name, notes } = document;
        let report = Report { notes, ..Report::default() };
        let mut planner = Planner { existing, login, importer, report, checks: Checks::default() };
        let found = client.virtual_hosts().await?;
        let found: BTreeMap<_, _> = found.iter().map(|host| (&host.name, host)).collect();
        let skipped = hosts.values().flat_map(|host| &host.skipped);
        let skipped_queues = skipped.filter_map(|end| end.queue()).count();
        let mut plans = Vec::new();
        for (name, host) in hosts {
            let present = found.get(&name).copied();
            plans.push(planner.plan_checked_host(cluster, name, host, present).await?);
        }
        let mut accounts = planner.plan_accounts(&client, users, grants, topics).await?;
        let naming = planner.plan_cluster_name(&client, cluster_name).await?;
        accounts.insert(0, vec![Vec::from_iter(naming)]);
        let Planner { report, importer, checks, .. } = planner;
        let quotas = checks.quotas(&client).await?;
        let exceeded = checks.exceeded(&quotas);
        let concurrency =
            if checks.approaches_a_limit(&quotas) { CONCURRENCY } else { TOPOLOGY_CONCURRENCY };
        let problems = Vec::from_iter(checks.problems.into_iter().chain(exceeded));
        if !problems.is_empty() {
            return Err(Error::Refused(bulleted("nothing was imported:", &problems)));
        }
        Ok(Import { report, hosts: plans, accounts, importer, skipped_queues, concurrency })
    }

    /// How many queues of the chosen virtual hosts cannot be imported. The report names them.
    #[must_use]
    pub fn skipped_queues(&self) -> usize {
        self.skipped_queues
    }

    /// What [`Import::apply`] will do.
    #[must_use]
    pub fn report(&self) -> &Report {
        &self.report
    }
}

struct Planner {
    existing: Existing,
    login: Login,
    importer: Option<Account>,
    report: Report,
    checks: Checks,
}

impl Planner {
    async fn plan_checked_host(
        &mut self,
        cluster: &impl Cluster,
        name: VirtualHost,
        mut host: Host,
        present: Option<&VirtualHostSummary>,
    ) -> Result<HostPlan, Error> {
        let client = connect(cluster, &name).await?;
        let found = Snapshot::read(&client).await?;
        let parameters = std::mem::take(&mut host.parameters);
        let sessions = self.plan_sessions(&client, &mut host).await?;
        let mut plan = HostPlan { sessions, ..self.plan_host(name, host, present, &found) };
        plan.parameters = self.plan_parameters(&client, parameters).await?;
        self.plan_queue_limit(&client, &mut plan, &found).await?;
        let topology = plan.declarations.iter().chain(&plan.bindings).flatten();
        let steps = Vec::from_iter(plan.puts.iter().chain(&plan.policies).chain(topology));
        let without_topology = plan.puts.len() + plan.policies.len();
        self.checks.add_virtual_host(&plan.name, &steps, found.present());
        // A dry run needs the same permissions as the declaration.
        let checkable = if plan.needs_access { &steps[..without_topology] } else { &steps };
        self.checks.ask_broker(&client, checkable).await?;
        // A refused import needs no estimate, and lists all its problems.
        if self.checks.problems.is_empty() {
            self.plan_policy_batch(&client, &mut plan).await?;
        }
        Ok(plan)
    }

    /// Replaces the steps of single policies and operator policies with one transaction.
    async fn plan_policy_batch(
        &mut self,
        client: &Client,
        plan: &mut HostPlan,
    ) -> Result<(), Error> {
        let mut singles = std::mem::take(&mut plan.policies);
        singles.extend(plan.parameters.extract_if(.., |step| is_policy_step(step)));
        let sets_none = singles.is_empty();
        let topology = Vec::from_iter(plan.declarations.iter().chain(&plan.bindings).flatten());
        let planned = plan_policies(client, singles, &topology).await?;
        if sets_none && !planned.after_bindings.is_empty() {
            let object = Object::new(Kind::VirtualHost, None, &plan.name);
            let detail = Some("ends the staged policies of an unfinished import".to_owned());
            self.report.changes.push(Change { action: Action::Update, object, detail });
        }
        plan.puts.extend(planned.before_topology);
        plan.policies = planned.after_bindings;
        self.report.notes.extend(planned.warnings);
        self.report.loss.add(&plan.name, planned.loss);
        Ok(())
    }

    /// Says that the `present` limits which the file does not name stay in force.
    fn note_kept_limits<'a>(
        &mut self,
        object: Object,
        present: impl Iterator<Item = (&'a String, u64)>,
        is_named: impl Fn(&str) -> bool,
    ) {
        let kept = present.filter(|(name, _)| !is_named(name));
        let kept = Vec::from_iter(kept.map(|(name, max)| format!("{name} {max}")));
        if !kept.is_empty() {
            let text = format!("it keeps {}, which the file does not name", kept.join(" and "));
            self.report.notes.push(object.remark(text));
        }
    }

    fn create(&mut self, object: Object, operation: Operation) -> Step {
        let change = Change { action: Action::Create, object: object.clone(), detail: None };
        self.report.changes.push(change);
        Step { object, operation }
    }

    fn update(&mut self, object: Object, detail: String, put: impl Into<Operation>) -> Step {
        let change =
            Change { action: Action::Update, object: object.clone(), detail: Some(detail) };
        self.report.changes.push(change);
        Step { object, operation: put.into() }
    }

    /// Plans a put of an object that exists and has these `differences`.
    fn replace(
        &mut self,
        object: Object,
        differences: &[&str],
        put: impl Into<Operation>,
    ) -> Option<Step> {
        let detail = differences.join(", ");
        match self.existing {
            _ if differences.is_empty() => self.report.unchanged += 1,
            Existing::Replace | Existing::ReplaceOrSkip => {
                return Some(self.update(object, detail, put));
            }
            Existing::Refuse => {
                let advice = "pass --replace to overwrite it";
                self.checks
                    .problems
                    .push(format!("{object} exists and differs in {detail}; {advice}"));
            }
        }
        None
    }
}

async fn connect(cluster: &impl Cluster, host: &VirtualHost) -> Result<Client, Error> {
    cluster.client(host).await.map_err(|why| Error::Unreadable(format!("vhost {host:?}: {why}")))
}

/// The names whose flags are set.
fn flagged<const N: usize>(flags: [(&'static str, bool); N]) -> Vec<&'static str> {
    flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name).collect()
}
