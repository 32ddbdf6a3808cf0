//! `bellwether restore` for definitions that were exported from RabbitMQ.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bellwether_client::{Client, ClientBuilder, VirtualHost};
use bellwether_definitions::{Action, Cluster, Document, Existing, Import, Kind, Login, Report};

use super::RestoreArgs;
use crate::commands::ClientArgs;
use crate::commands::policy_change::print_loss;
use crate::commands::table::{counted, print_json, print_line, print_notice};
use crate::escape::escaped;
use crate::outcome::Failure;
use crate::signals::Signals;
use crate::suggestions;

/// Imports `file`. A virtual host that was chosen explicitly restricts the import to it.
pub async fn restore(args: &RestoreArgs, file: &[u8]) -> Result<(), Failure> {
    let document = read(args, file)?;
    let cluster = Connections::open(&args.client).await?;
    let existing = if args.replace { Existing::Replace } else { Existing::Refuse };
    let mut plan = Import::plan(&cluster, document, existing, Login::Native).await?;
    print_loss(&plan.report().loss);
    if !args.dry_run {
        args.consent.require(&plan.report().loss)?;
        if args.consent.asks(&plan.report().loss) {
            let accepted = plan.report().basis();
            plan = Import::plan(&cluster, read(args, file)?, existing, Login::Native).await?;
            if plan.report().basis() != accepted {
                let text = "nothing was imported, because the cluster has changed since the \
                            question; run the command again";
                return Err(Failure::NotDone(text.to_owned()));
            }
        }
    }
    let skipped = plan.skipped_queues() as u64;
    let report = if args.dry_run { plan.report().clone() } else { apply(plan, &cluster).await? };
    match args.client.json {
        true => print_json(&report.to_json(args.dry_run))?,
        false => print_line(&describe(&report, args.dry_run))?,
    }
    if skipped == 0 || args.dry_run {
        return Ok(());
    }
    let queues = counted(skipped, "queue", "queues");
    Err(Failure::NotDone(format!("the import is partly done: it skipped {queues}")))
}

fn read(args: &RestoreArgs, file: &[u8]) -> Result<Document, Failure> {
    let into = suggestions::adds_vhost().then_some(&args.client.vhost);
    let mut document = Document::parse(file, into)
        .map_err(|why| Failure::Usage(format!("{}: {why}", args.file.display())))?;
    if args.without_links {
        document.remove_links();
    }
    document.skip_bindings_of_missing_queues();
    Ok(document)
}

/// The first signal stops the import in order, and the second abandons it.
async fn apply(plan: Import, cluster: &Connections<'_>) -> Result<Report, Failure> {
    let (mut signals, stop) = (Signals::catch()?, AtomicBool::new(false));
    let abandoned = async {
        signals.next().await;
        stop.store(true, Ordering::Relaxed);
        print_notice("Finishing the changes in flight; interrupt again to quit now.");
        signals.next().await;
    };
    tokio::select! {
        report = plan.apply_until(cluster, &stop) => Ok(report?),
        () = abandoned => Err(Failure::Unknown(
            "interrupted twice; check `bellwether user list` for temporary permissions".to_owned(),
        )),
    }
}

struct Connections<'a> {
    args: &'a ClientArgs,
    /// Holds the password, so that it is asked for once.
    builder: ClientBuilder,
    default_host: Client,
}

impl Connections<'_> {
    async fn open(args: &ClientArgs) -> Result<Connections<'_>, Failure> {
        let builder = args.builder()?.virtual_host(VirtualHost::default().as_str());
        Ok(Connections { args, default_host: args.connect(builder.clone()).await?, builder })
    }
}

impl Cluster for Connections<'_> {
    async fn client(&self, host: &VirtualHost) -> Result<Client, String> {
        if host == self.default_host.virtual_host() {
            return Ok(self.default_host.clone());
        }
        let builder = self.builder.clone().virtual_host(host.as_str());
        builder.connect(self.args.addresses()).await.map_err(|error| error.to_string())
    }
}

/// A dry run lists every change. A real import lists only what it overwrote, and counts the rest.
fn describe(report: &Report, dry_run: bool) -> String {
    let mut lines = Vec::new();
    for change in report.changes.iter().filter(|change| dry_run || change.action == Action::Update)
    {
        let verb = if dry_run { change.action.name() } else { "updated" };
        let detail = change.detail.as_ref().map(|detail| format!(": {detail}")).unwrap_or_default();
        lines.push(format!("{verb} {}{detail}", change.object));
    }
    for note in &report.notes {
        let label = if note.skipped { "skipped" } else { "note on" };
        lines.push(format!("{label} {}: {}", note.object, note.text));
    }
    if report.changes.iter().any(|change| change.object.kind == Kind::User) {
        let hint = "note: a user with a RabbitMQ password hash can use this command line and the \
                    Rust client after its first login over AMQP or HTTP, or with `migrate`";
        lines.push(hint.to_owned());
    }
    lines.push(summary(report, dry_run));
    lines.iter().map(|line| escaped(line)).collect::<Vec<_>>().join("\n")
}

fn summary(report: &Report, dry_run: bool) -> String {
    let verbs = if dry_run { ["would create", "would update"] } else { ["created", "updated"] };
    let mut parts = Vec::new();
    for (verb, action) in verbs.into_iter().zip([Action::Create, Action::Update]) {
        let mut counts: BTreeMap<Kind, u64> = BTreeMap::new();
        for change in report.changes.iter().filter(|change| change.action == action) {
            *counts.entry(change.object.kind).or_default() += 1;
        }
        let counts: Vec<String> =
            counts.into_iter().map(|(kind, count)| count_of(kind, count)).collect();
        parts.extend((!counts.is_empty()).then(|| format!("{verb} {}", counts.join(", "))));
    }
    if parts.is_empty() {
        parts.push("nothing to change".to_owned());
    }
    let skipped = report.notes.iter().filter(|note| note.skipped).count();
    for (count, state) in [(report.unchanged, "already in place"), (skipped, "skipped")] {
        parts.extend(
            (count > 0).then(|| format!("{} {state}", counted(count as u64, "object", "objects"))),
        );
    }
    parts.join("; ")
}

fn count_of(kind: Kind, count: u64) -> String {
    let many = match kind.name().strip_suffix("policy") {
        Some(prefix) => format!("{prefix}policies"),
        None => format!("{}s", kind.name()),
    };
    counted(count, kind.name(), &many)
}
