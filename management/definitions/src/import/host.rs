//! Planning one virtual host: its policies, exchanges, queues and bindings.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_client::admin::{PolicyDetails, Put, VirtualHostOptions, VirtualHostSummary};
use bellwether_client::{Binding, Destination, ExchangeName, VirtualHost};

use super::{Existing, HostPlan, Operation, Planner, Step, flagged};
use crate::cluster::Snapshot;
use crate::document::{BindingRow, Host, RESERVED_PREFIX};
use crate::export::exported_policy;
use crate::json::Difference;
use crate::report::{Kind, Object};
use crate::{Exchange, Queue, binding};

impl Planner {
    pub(super) fn plan_host(
        &mut self,
        name: VirtualHost,
        host: Host,
        present: Option<&VirtualHostSummary>,
        found: &Snapshot,
    ) -> HostPlan {
        if host.is_unlisted && present.is_none() {
            let text = "it is new, although the file only refers to it; check its spelling";
            self.report.notes.push(Object::new(Kind::VirtualHost, None, &name).remark(text));
        }
        let puts = Vec::from_iter(self.plan_options(&name, host.options.clone(), present));
        let policies =
            host.policies.values().filter_map(|one| self.plan_policy(&name, one, found)).collect();
        let mut steps = Vec::new();
        steps.extend(
            host.exchanges.values().filter_map(|one| self.plan_exchange(&name, one, found)),
        );
        steps.extend(host.queues.values().filter_map(|one| self.plan_queue(&name, one, found)));
        let (bindings, standard) = self.plan_bindings(&name, &host, found);
        for exchange in standard.iter().filter_map(|name| Exchange::standard(name.as_str())) {
            let object = Object::new(Kind::Exchange, Some(&name), &exchange.name);
            steps.push(self.create(object, exchange.operation()));
        }
        let has_topology = !steps.is_empty() || !bindings.is_empty();
        let needs_access = has_topology && !self.has_full_access(&name);
        if let Some(importer) = self.importer.as_ref().filter(|_| needs_access) {
            let object = Object::new(Kind::Permission, Some(&name), &importer.user);
            let text = "the importing user has full permissions there while the import runs";
            self.report.notes.push(object.remark(text));
        }
        let declarations = steps.into_iter().map(|step| vec![step]).collect();
        HostPlan {
            name,
            puts,
            policies,
            declarations,
            bindings,
            sessions: BTreeMap::new(),
            parameters: Vec::new(),
            needs_access,
        }
    }

    fn has_full_access(&self, host: &VirtualHost) -> bool {
        self.importer.as_ref().is_none_or(|importer| {
            importer.grant(host).map(|grant| &grant.permissions).is_some_and(|may| {
                [&may.configure, &may.write, &may.read].iter().all(|pattern| *pattern == ".*")
            })
        })
    }

    fn plan_options(
        &mut self,
        name: &VirtualHost,
        wanted: Option<VirtualHostOptions>,
        present: Option<&VirtualHostSummary>,
    ) -> Option<Step> {
        let object = Object::new(Kind::VirtualHost, None, name);
        let put = Put::VirtualHost(name.clone(), wanted.clone());
        let Some(present) = present else { return Some(self.create(object, Operation::Put(put))) };
        let (current, wanted) = (&present.options, wanted.as_ref().unwrap_or(&present.options));
        self.report.depend_on(current);
        let queue_type = |of: &VirtualHostOptions| {
            of.default_queue_type.clone().filter(|kind| kind != "classic")
        };
        let differences = flagged([
            ("description", wanted.description != current.description),
            ("tags", wanted.tags != current.tags),
            ("default queue type", queue_type(wanted) != queue_type(current)),
        ]);
        // Every export describes `/`, which always exists. Filling in blanks overwrites nothing.
        if !differences.is_empty() && *current == VirtualHostOptions::default() {
            return Some(self.update(object, differences.join(", "), put));
        }
        self.replace(object, &differences, put)
    }

    fn plan_policy(
        &mut self,
        host: &VirtualHost,
        wanted: &PolicyDetails,
        found: &Snapshot,
    ) -> Option<Step> {
        let object = Object::new(Kind::Policy, Some(host), &wanted.policy.name);
        let put = Put::Policy(wanted.clone());
        let Some(current) = found.policies.get(&wanted.policy.name) else {
            return Some(self.create(object, Operation::Put(put)));
        };
        self.report.depend_on(current);
        // An export's definition lacks the keys that RabbitMQ does not know.
        let effect_differs =
            crate::policy::definition(wanted) != crate::policy::definition(current);
        // Compare exports, so that importing the cluster's own export changes nothing.
        let (wanted, current) = (exported_policy(wanted, host), exported_policy(current, host));
        let keys = ["pattern", "apply-to", "definition", "priority"];
        let differs =
            |key: &str| wanted[key] != current[key] || (key == "definition" && effect_differs);
        self.replace(object, &flagged(keys.map(|key| (key, differs(key)))), put)
    }

    fn plan_exchange(
        &mut self,
        host: &VirtualHost,
        wanted: &Exchange,
        found: &Snapshot,
    ) -> Option<Step> {
        let object = Object::new(Kind::Exchange, Some(host), &wanted.name);
        let Some(mut current) = found.exchanges.get(&wanted.name).cloned() else {
            return Some(self.create(object, wanted.operation()));
        };
        if !found.declared.contains(&Destination::Exchange(wanted.name.clone())) {
            current.durable = wanted.durable;
        }
        self.compare(&object, wanted.difference(&current));
        None
    }

    fn plan_queue(&mut self, host: &VirtualHost, wanted: &Queue, found: &Snapshot) -> Option<Step> {
        let object = Object::new(Kind::Queue, Some(host), &wanted.name);
        let Some(mut current) = found.queues.get(&wanted.name).cloned() else {
            return Some(self.create(object, wanted.operation()));
        };
        if !found.declared.contains(&Destination::Queue(wanted.name.clone())) {
            current.durable = wanted.durable;
        }
        self.compare(&object, wanted.difference(&current));
        None
    }

    fn compare(&mut self, object: &Object, difference: Option<Difference>) {
        let Some(Difference { argument, received, current }) = difference else {
            self.report.unchanged += 1;
            return;
        };
        let conflict = format!(
            "{object} exists with {argument} {current}, and the file has {received}; delete it or \
             change the file"
        );
        match self.existing {
            Existing::Refuse | Existing::Replace => self.checks.problems.push(conflict),
            Existing::ReplaceOrSkip => self.report.conflicts.push(conflict),
        }
    }

    /// The new bindings by destination, and the standard exchanges that they are the first to use.
    fn plan_bindings(
        &mut self,
        host_name: &VirtualHost,
        host: &Host,
        found: &Snapshot,
    ) -> (Vec<Vec<Step>>, BTreeSet<ExchangeName>) {
        let mut chains: BTreeMap<Destination, Vec<Step>> = BTreeMap::new();
        let (mut seen, mut unused) = (BTreeSet::new(), BTreeSet::new());
        for row in &host.bindings {
            let Some(binding) = self.resolve(row, host_name, host, found) else { continue };
            if !seen.insert(binding.clone()) {
                continue;
            }
            if found.bindings.contains(&binding) {
                self.report.unchanged += 1;
                continue;
            }
            unused.insert(binding.exchange.clone());
            if let Destination::Exchange(name) = &binding.destination {
                unused.insert(name.clone());
            }
            let step = self.create(row.object.clone(), Operation::Bind(binding));
            chains.entry(row.destination.clone()).or_default().push(step);
        }
        unused.retain(|name| !found.exchanges.contains_key(name));
        (chains.into_values().collect(), unused)
    }

    /// Finds both ends of a binding. `None` if it is left out or is a problem.
    fn resolve(
        &mut self,
        row: &BindingRow,
        host_name: &VirtualHost,
        host: &Host,
        found: &Snapshot,
    ) -> Option<Binding> {
        let kind_of = |name: &ExchangeName| {
            let known = found.exchanges.get(name).or(host.exchanges.get(name));
            known
                .map(|it| it.options.kind)
                .or_else(|| Some(Exchange::standard(name.as_str())?.options.kind))
        };
        let exists = |end: &Destination| match end {
            Destination::Queue(name) => {
                host.queues.contains_key(name) || found.queues.contains_key(name)
            }
            Destination::Exchange(name) => kind_of(name).is_some(),
        };
        let (object, source) = (row.object.clone(), Destination::Exchange(row.source.clone()));
        if let Some(end) = [&source, &row.destination].into_iter().find(|end| !exists(end)) {
            let missing = format!("{end} is in neither the file nor the cluster");
            if host.skipped.contains(end) || end.name().starts_with(RESERVED_PREFIX) {
                self.report.notes.push(object.skipped(format!("{end} is not imported")));
            } else if host.skips_missing_queues && end.queue().is_some() {
                let cause = "RabbitMQ exports the bindings of exclusive queues without the queues";
                self.report.notes.push(object.skipped(format!("{missing}; {cause}")));
            } else if let Destination::Exchange(name) = end {
                let cure = cure_for_internal(name, host_name);
                self.checks.problems.push(format!("{object}: {missing}. {cure}"));
            } else {
                self.checks.problems.push(format!("{object}: {missing}"));
            }
            return None;
        }
        let kind = kind_of(&row.source)?;
        let source = found.exchanges.get(&row.source).or(host.exchanges.get(&row.source));
        let lacks_weight = |binding: &Binding| {
            let hash = source.and_then(Exchange::hash);
            hash.is_some_and(|hash| hash.weight(binding.routing_key.as_str()).is_none())
        };
        match binding::parse(row.source.clone(), kind, row.destination.clone(), &row.body) {
            Ok(Some(binding)) if lacks_weight(&binding) => self.checks.problems.push(format!(
                "{object}: the routing key is a weight here, so it must be a positive integer"
            )),
            Ok(Some(binding)) => return Some(binding),
            Ok(None) => self.report.notes.push(object.skipped("it can route no message")),
            Err(error) => self.checks.problems.push(error.at(object).0),
        }
        None
    }
}

/// The usual reason why RabbitMQ's own file lacks an exchange, and what to do about it.
fn cure_for_internal(exchange: &ExchangeName, host: &VirtualHost) -> String {
    let quoted = |name: &str| format!("'{}'", name.replace('\'', r"'\''"));
    format!(
        "RabbitMQ exports the bindings of an internal exchange without the exchange. Look up its \
         type with `rabbitmqctl list_exchanges --vhost {host}`, run `bellwether exchange declare \
         {exchange} --kind TYPE --internal --vhost {host}`, and import again",
        exchange = quoted(exchange.as_str()),
        host = quoted(host.as_str()),
    )
}
