//! Restore planning: diffs a backup against the cluster to find missing objects and conflicts. Does
//! no I/O.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_client::{ExchangeKind, ExchangeOptions};
use bellwether_cluster::config::reload::MIN_RACKS;
use bellwether_definitions::policy_effect::Loss;
use bellwether_protocol::delayed_exchange::exchange_of_delay_queue;

use super::amqp::AmqpJson;
use super::document::{BindingJson, Definitions, Exchange, Options};
use super::parameters::ParameterJson;
use super::policies::PolicyJson;
use super::virtual_host::VirtualHostJson;
use crate::users::UserAction;

/// Maximum number of conflicts listed in an error.
const DIFFERENCES_SHOWN: usize = 20;

/// The objects that a restore must create. An existing object that differs is reported as a
/// conflict and never modified. A queue's options that an update can change are only reported.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub virtual_host_options: Option<VirtualHostJson>,
    pub exchanges: Vec<(String, Exchange)>,
    /// Exchanges that are first declared without options, to break a cycle of alternates.
    pub placeholders: BTreeSet<String>,
    pub queues: Vec<(String, Options)>,
    pub bindings: Vec<BindingJson>,
    pub policies: Vec<(String, PolicyJson)>,
    pub parameters: Vec<ParameterJson>,
    pub settings: Vec<(String, String)>,
    pub users: Vec<UserAction>,
    pub differences: Vec<String>,
    /// Notices to print for the operator.
    pub remarks: Vec<String>,
    /// What the new policies and operator policies destroy. Set by the preflight checks.
    pub loss: Loss,
}

/// The alternate that must exist before the exchange `name` is declared. AMQP needs none.
fn required_alternate<'a>(name: &str, exchange: &'a Exchange, amqp: &AmqpJson) -> Option<&'a str> {
    exchange.alternate().filter(|_| !amqp.exchanges.contains_key(name))
}

/// Adds alternate exchanges that are referenced but exist in neither the backup nor the cluster.
///
/// An exchange can be deleted while others still name it as their alternate, and those could not be
/// declared again without it. The replacement has no bindings, so it drops messages just as the
/// missing exchange did.
fn recreate_deleted_alternates(plan: &mut Plan, wanted: &Definitions, found: &Definitions) {
    let mut lost: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (name, exchange) in &plan.exchanges {
        let alternate = required_alternate(name, exchange, &wanted.amqp).filter(|alternate| {
            !wanted.exchanges.contains_key(*alternate) && !found.exchanges.contains_key(*alternate)
        });
        if let Some(alternate) = alternate {
            lost.entry(alternate.to_owned()).or_default().push(name);
        }
    }
    for (alternate, of) in &lost {
        plan.remarks.push(format!(
            "exchange {alternate} had been deleted but is the alternate of {}: it is recreated \
             as a fanout exchange without bindings, which drops all messages. Bind a queue to it, \
             or delete it again",
            of.join(", ")
        ));
    }
    let fanout = || Exchange::from(ExchangeOptions::from(ExchangeKind::Fanout));
    let lost: Vec<String> = lost.into_keys().collect();
    plan.exchanges.extend(lost.into_iter().map(|alternate| (alternate, fanout())));
}

/// Sorts the plan's exchanges so that each follows its alternate. Deleting and redeclaring an
/// exchange can create a cycle of alternates, which is restored the same way, with a placeholder.
fn alternates_first(plan: &mut Plan, amqp: &AmqpJson) {
    let mut left: BTreeMap<String, Exchange> = plan.exchanges.drain(..).collect();
    while let Some(first) = left.keys().next() {
        let awaited = |name: &str| {
            let alternate = required_alternate(name, left.get(name)?, amqp)?;
            (left.contains_key(alternate) && !plan.placeholders.contains(alternate))
                .then_some(alternate)
        };
        let ready: Vec<String> =
            left.keys().filter(|name| awaited(name).is_none()).cloned().collect();
        if ready.is_empty() {
            // Every exchange waits for another, so this many steps end inside a cycle.
            let chain = std::iter::successors(Some(first.as_str()), |name| awaited(name));
            let in_cycle = chain.take(left.len() + 1).last().map(str::to_owned);
            plan.placeholders.extend(in_cycle);
        }
        plan.exchanges.extend(ready.iter().filter_map(|name| left.remove_entry(name)));
    }
}

/// Compares the backup (`wanted`) with the cluster (`found`).
pub fn plan(wanted: &Definitions, found: &Definitions) -> Plan {
    let mut plan = Plan::default();
    compare_exchanges(&mut plan, wanted, found);
    recreate_deleted_alternates(&mut plan, wanted, found);
    alternates_first(&mut plan, &wanted.amqp);
    compare_queues(&mut plan, wanted, found);
    announce_deduplication(&mut plan, wanted);
    compare_policies(&mut plan, wanted, found);
    compare_parameters(&mut plan, wanted, found);
    compare_virtual_host_options(&mut plan, wanted, found);
    plan.differences.extend(wanted.amqp.exchange_differences(&found.amqp));
    plan.bindings = wanted.bindings.difference(&found.bindings).cloned().collect();
    compare_settings(&mut plan, wanted, found);
    plan
}

/// A backup does not say whether these arguments were in effect in its cluster.
fn announce_deduplication(plan: &mut Plan, wanted: &Definitions) {
    for (name, _) in &plan.queues {
        if wanted.amqp.deduplicates(name) && exchange_of_delay_queue(name).is_none() {
            plan.remarks
                .push(format!("queue {name} has x-message-deduplication and will drop duplicates"));
        }
    }
}

fn compare_exchanges(plan: &mut Plan, wanted: &Definitions, found: &Definitions) {
    for (name, kind) in &wanted.exchanges {
        let here = found.amqp.type_of(name);
        let in_backup = wanted.amqp.type_of(name);
        match found.exchanges.get(name) {
            None => plan.exchanges.push((name.clone(), kind.clone())),
            Some(there) if here != in_backup => plan.differences.push(format!(
                "exchange {name} is {} here and {} in the backup",
                here.unwrap_or_else(|| there.to_string()),
                in_backup.unwrap_or_else(|| kind.to_string())
            )),
            Some(there) if there == kind => {}
            Some(there) => plan
                .differences
                .push(format!("exchange {name} is {there} here and {kind} in the backup")),
        }
    }
}

fn compare_queues(plan: &mut Plan, wanted: &Definitions, found: &Definitions) {
    for (name, options) in &wanted.queues {
        let here = found.amqp.group_by(name).unwrap_or("nothing");
        let in_backup = wanted.amqp.group_by(name).unwrap_or("nothing");
        match found.queues.get(name) {
            None => plan.queues.push((name.clone(), options.clone())),
            Some(_) if here != in_backup => plan.differences.push(format!(
                "queue {name} is grouped by {here} here and by {in_backup} in the backup"
            )),
            Some(there) => {
                let declarations = found.amqp.queues.get(name).zip(wanted.amqp.queues.get(name));
                let is_updatable = found.amqp.is_updatable(name)
                    && there.fixed() == options.fixed()
                    && declarations.is_none_or(|(here, saved)| here.fixed() == saved.fixed());
                let mut both = Vec::new();
                if there.with_default_limit() != options.with_default_limit() {
                    both.push((there.to_string(), options.to_string()));
                }
                let differing =
                    declarations.filter(|(here, saved)| here.compared() != saved.compared());
                both.extend(differing.map(|(here, saved)| (here.to_string(), saved.to_string())));
                for (here, saved) in both {
                    let text = format!("queue {name} has {here} here and {saved} in the backup");
                    match is_updatable {
                        true => plan.remarks.push(format!("{text}; it keeps its current options")),
                        false => plan.differences.push(text),
                    }
                }
            }
        }
    }
}

fn compare_policies(plan: &mut Plan, wanted: &Definitions, found: &Definitions) {
    for (name, policy) in &wanted.policies {
        match found.policies.get(name) {
            None => plan.policies.push((name.clone(), policy.clone())),
            Some(there) if there == policy => {}
            Some(there) => plan
                .differences
                .push(format!("policy {name} has {there} here and {policy} in the backup")),
        }
    }
}

fn compare_parameters(plan: &mut Plan, wanted: &Definitions, found: &Definitions) {
    for parameter in &wanted.parameters {
        let existing = found
            .parameters
            .iter()
            .find(|other| other.component == parameter.component && other.name == parameter.name);
        match existing {
            None => plan.parameters.push(parameter.clone()),
            Some(there) if there.value == parameter.value => {}
            Some(_) => {
                plan.differences.push(format!("{parameter:?} differs from the one in the backup"))
            }
        }
    }
}

fn compare_virtual_host_options(plan: &mut Plan, wanted: &Definitions, found: &Definitions) {
    match (&wanted.virtual_host_options, &found.virtual_host_options) {
        (wanted, None) => plan.virtual_host_options.clone_from(wanted),
        (Some(wanted), Some(there)) if wanted != there => plan.differences.push(
            "the virtual host has another description, tags or default queue type here than in the backup".to_owned(),
        ),
        (_, Some(_)) => {}
    }
}

fn compare_settings(plan: &mut Plan, wanted: &Definitions, found: &Definitions) {
    for (key, value) in &wanted.settings {
        match found.settings.get(key) {
            Some(there) if there == value => {}
            // Neither a lifted floor nor one for other racks may replace this cluster's.
            _ if key == MIN_RACKS => plan.remarks.push(format!(
                "{key} is {value} in the backup and is not restored, because it depends on the \
                 cluster's racks; set it with `bellwether cluster config set`"
            )),
            None => plan.settings.push((key.clone(), value.clone())),
            Some(there) => plan.differences.push(format!(
                "{key} is set to {there} for the cluster here and to {value} in the backup"
            )),
        }
    }
}

pub fn conflict_message(differences: &[String]) -> String {
    let intro = "nothing was restored because the backup conflicts with existing definitions:";
    let advice =
        "Remove the conflicting definitions from the backup, or change them in the cluster.";
    format!("{}\n{advice}", bulleted(intro, differences))
}

/// `intro`, followed by the first of `items` on indented lines.
pub fn bulleted(intro: &str, items: &[String]) -> String {
    let mut text = intro.to_owned();
    for item in items.iter().take(DIFFERENCES_SHOWN) {
        text.push_str("\n  ");
        text.push_str(item);
    }
    if let Some(more) = items.len().checked_sub(DIFFERENCES_SHOWN).filter(|more| *more > 0) {
        text.push_str(&format!("\n  and {more} more"));
    }
    text
}
