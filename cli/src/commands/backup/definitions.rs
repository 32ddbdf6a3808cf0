//! `backup` and `restore` for definitions.

use std::path::Path;

use bellwether_backup::definitions::{
    Definitions, ParameterJson, Plan, Planned, parse, read_file, save,
};
use bellwether_backup::own_permissions;
use serde_json::json;

use super::{BackupArgs, RestoreArgs, Terminal};
use crate::commands::policy_change::print_loss;
use crate::commands::table::{counted, print_json, print_line};
use crate::outcome::Failure;
use crate::signals::Signals;

/// Runs `backup` for definitions.
pub async fn backup(args: &BackupArgs, file: &Path) -> Result<(), Failure> {
    let client = args.client.client_in_existing_vhost().await?;
    let found = save(&client, file, args.users, None, &Terminal).await?;
    let Definitions {
        exchanges, queues, bindings, policies, settings, virtual_host, users, ..
    } = found;
    let users = users.map(|users| users.len());
    if args.client.json {
        return args.report_json(&json!({
            "file": args.file, "virtual_host": virtual_host, "exchanges": exchanges.len(), "queues": queues.len(),
            "bindings": bindings.len(), "policies": policies.len(), "settings": settings.len(), "users": users,
            "parameters": found.parameters.len(),
        }));
    }
    let of_cluster = match users {
        Some(users) => {
            format!("{} and {} of the cluster", of(settings.len(), "setting"), of(users, "user"))
        }
        None => format!("{} of the cluster", of(settings.len(), "setting")),
    };
    args.report(&format!(
        "Wrote {}, {}, {} and {} of virtual host {virtual_host}, and {of_cluster}, to {}. \
         Messages are not included: back them up with --data.",
        of(exchanges.len(), "exchange"),
        of(queues.len(), "queue"),
        of(bindings.len(), "binding"),
        count_policies(policies.len()),
        args.destination()
    ))
}

/// Runs `restore` for definitions.
pub async fn restore(args: RestoreArgs) -> Result<(), Failure> {
    let in_file = |why: String| Failure::Usage(format!("{}: {why}", args.file.display()));
    let text = read_file(&args.file).map_err(|error| in_file(error.to_string()))?;
    if super::piped::is_archive(&text) {
        return Err(Failure::usage(
            "the backup is a tar archive: pipe it into `bellwether restore --all -`",
        ));
    }
    if bellwether_definitions::Document::is_rabbitmq(&text) {
        return super::rabbitmq::restore(&args, &text).await;
    }
    let mut wanted = parse(&text).map_err(in_file)?;
    if args.without_links {
        wanted.parameters.retain(ParameterJson::is_limit);
    }
    if args.replace && !args.users {
        return Err(Failure::usage("--replace overwrites users, so it needs --users"));
    }
    if wanted.virtual_host != args.client.vhost.as_str() {
        return Err(in_file(format!(
            "the backup is of virtual host {}, not {}: pass --vhost {}",
            wanted.virtual_host, args.client.vhost, wanted.virtual_host
        )));
    }
    if args.users && wanted.users.is_none() {
        return Err(in_file("the backup contains no users".to_owned()));
    }
    if let Some(users) = wanted.users.take_if(|_| !args.users) {
        eprintln!(
            "the backup also contains {}; pass --users to restore them",
            of(users.len(), "user")
        );
    }
    let client = args.client.client().await?;
    let mut planned = Planned::new(args.options(), &client, &wanted).await?;
    let lacking = if args.users { own_permissions::lacking(&client).await? } else { None };
    if args.dry_run {
        planned.check(lacking.is_none()).await?;
        planned.report_remarks();
        print_loss(&planned.plan.loss);
    } else {
        let loss = planned.loss().await?;
        print_loss(&loss);
        args.consent.require(&loss)?;
        if args.consent.asks(&loss) {
            // Somebody may have created one of the objects meanwhile.
            planned = Planned::new(args.options(), &client, &wanted).await?;
        }
        let mut signals = Signals::catch()?;
        own_permissions::with_all(
            &client,
            lacking,
            &Terminal,
            signals.interruptible(Box::pin(planned.create())),
        )
        .await?;
        signals.interruptible(planned.restore_users()).await?;
    }
    print_report(&planned, args.dry_run, args.client.json)
}

fn print_report(planned: &Planned<'_>, dry_run: bool, json: bool) -> Result<(), Failure> {
    let plan = &planned.plan;
    let Plan { exchanges, queues, bindings, policies, settings, users, .. } = plan;
    if json {
        return print_json(&json!({
            "dry_run": dry_run, "exchanges": exchanges.len(), "queues": queues.len(),
            "bindings": bindings.len(), "policies": policies.len(), "settings": settings.len(), "users": users.len(),
            "parameters": plan.parameters.len(), "warnings": planned.warnings,
            "loss": plan.loss.to_json(),
        }));
    }
    let verb = if dry_run { "would create" } else { "created" };
    for parameter in &plan.parameters {
        print_line(&format!("{verb} {parameter:?}"))?;
    }
    print_line(&format!(
        "{verb} {}, {}, {}, {}, {} and {} of the cluster; everything else already exists",
        of(exchanges.len(), "exchange"),
        of(queues.len(), "queue"),
        of(bindings.len(), "binding"),
        count_policies(policies.len()),
        of(settings.len(), "setting"),
        of(users.len(), "user")
    ))
}

fn count_policies(number: usize) -> String {
    counted(number as u64, "policy", "policies")
}

/// Formats a count with a noun whose plural ends in "s".
fn of(number: usize, one: &str) -> String {
    counted(number as u64, one, &format!("{one}s"))
}
