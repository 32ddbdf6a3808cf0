//! What setting or deleting a policy would change beyond its own options. Only one policy and one
//! operator policy apply to a name, so a change can switch another off or on, and drop messages.

use std::collections::BTreeMap;

use bellwether_client::Client;
use bellwether_definitions::policy_effect::{Additions, Loss, Situation, winner, with_rule};
pub use bellwether_definitions::policy_effect::{ReadError as PreviewError, Rule};
use bellwether_definitions::wording::listed;
use serde_json::{Value, json};

/// The result of [`preview`] and of [`preview_deletion`].
#[derive(Debug, Default)]
pub struct Preview {
    /// The queues and exchanges that would get the policy.
    pub applies_to: u64,
    /// How the policies replace each other, in sentences without a full stop.
    remarks: Vec<String>,
    pub loss: Loss,
}

impl Preview {
    /// For a cluster that did not answer. `may_tighten` is whether the change can lower a limit.
    #[must_use]
    pub fn unknown(error: &PreviewError, may_tighten: bool) -> Preview {
        let text = "it is unknown whether this displaces another policy or drops messages";
        let mut preview =
            Preview { remarks: vec![format!("{text}: {error}")], ..Preview::default() };
        preview.loss.is_unknown = may_tighten;
        preview
    }

    pub fn warnings(&self) -> impl Iterator<Item = &String> {
        self.remarks.iter().chain(&self.loss.warnings)
    }

    /// The form of the commands' `--json` and of the HTTP API.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let mut value = self.loss.to_json();
        value["applies_to"] = self.applies_to.into();
        value["warnings"] = json!(Vec::from_iter(self.warnings()));
        value
    }
}

/// What happens to a queue or an exchange.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Change<'a> {
    Displaces(&'a str),
    IsOutrankedBy(&'a str),
    StopsMatching,
    GivesWayTo(&'a str),
    SkipsForKey(&'static str),
    IgnoresKey { key: String, reason: String },
}

/// A change of one policy.
struct Edit<'a> {
    rule: &'a Rule,
    is_deletion: bool,
    before: &'a [Rule],
    after: Vec<Rule>,
}

/// Says what setting `new` would do. Changes nothing.
pub async fn preview(client: &Client, new: &Rule) -> Result<Preview, PreviewError> {
    let situation = Situation::read(client).await?;
    let before = &situation.rules;
    let edit = Edit { rule: new, is_deletion: false, before, after: with_rule(before, new) };
    edit.preview(client, &situation).await
}

/// Says what deleting a policy or an operator policy would do. Changes nothing.
pub async fn preview_deletion(
    client: &Client,
    name: &str,
    of_operator: bool,
) -> Result<Preview, PreviewError> {
    let situation = Situation::read(client).await?;
    let before = &situation.rules;
    let Some(rule) = winner(before, of_operator, |rule| rule.name == name) else {
        return Ok(Preview::default());
    };
    let after = before.iter().filter(|other| !rule.replaces(other)).cloned().collect();
    Edit { rule, is_deletion: true, before, after }.preview(client, &situation).await
}

impl Edit<'_> {
    async fn preview(
        &self,
        client: &Client,
        situation: &Situation,
    ) -> Result<Preview, PreviewError> {
        let exchanges =
            if self.rule.is_operators { Vec::new() } else { client.exchanges().await? };
        let mut preview = Preview::default();
        let mut changes: BTreeMap<Change<'_>, Vec<String>> = BTreeMap::new();
        let replaced = situation.rules.iter().find(|old| self.rule.replaces(old));
        let edited = || replaced.into_iter().chain([self.rule]);
        let is_named = |name: &str| edited().any(|rule| rule.names(name));
        for queue in situation.queues.iter().filter(|it| is_named(it.summary.name.as_str())) {
            let matches = |rule: &Rule| rule.matches(queue.into());
            let change = self.change_of(&matches, &mut preview);
            let gets_it = winner(&self.after, self.rule.is_operators, matches)
                .is_some_and(|rule| rule.replaces(self.rule));
            let ignored = match gets_it {
                true => self.rule.keys_without_effect(queue.into(), &self.after),
                false => Vec::new(),
            };
            let ignored = ignored
                .into_iter()
                .map(|it| Change::IgnoresKey { key: it.name, reason: it.reason });
            let skip = self.rule.unsupported_key(queue.into()).filter(|_| !self.is_deletion);
            for change in change.into_iter().chain(skip.map(Change::SkipsForKey)).chain(ignored) {
                changes.entry(change).or_default().push(format!("queue {}", queue.summary.name));
            }
        }
        let exchanges = exchanges.iter().map(|it| &it.name).filter(|name| !name.is_default());
        for name in exchanges.filter(|name| is_named(name.as_str())) {
            let matches = |rule: &Rule| rule.matches_exchange(name.as_str());
            if let Some(change) = self.change_of(&matches, &mut preview) {
                changes.entry(change).or_default().push(format!("exchange {name}"));
            }
        }
        if let Some(keys) = self.keys_lost_of(&self.rule.name) {
            let (noun, name) = (self.rule.noun(), &self.rule.name);
            preview.remarks.push(format!("this replaces {noun} {name}, which also set {keys}"));
        }
        preview.remarks.extend(changes.iter().map(|(change, names)| self.describe(change, names)));
        let limits = situation.changes(&self.after, is_named);
        preview.loss = Loss::estimate(client, &limits, &Additions::default()).await?;
        Ok(preview)
    }

    /// Also counts a name that gets the policy.
    fn change_of(
        &self,
        matches: &dyn Fn(&Rule) -> bool,
        preview: &mut Preview,
    ) -> Option<Change<'_>> {
        let own = self.rule.name.as_str();
        let old = winner(self.before, self.rule.is_operators, matches).map(|it| it.name.as_str());
        let new = winner(&self.after, self.rule.is_operators, matches).map(|it| it.name.as_str());
        if new == Some(own) {
            preview.applies_to += 1;
            old.filter(|old| *old != own).map(Change::Displaces)
        } else if !self.is_deletion && matches(self.rule) {
            new.map(Change::IsOutrankedBy)
        } else if old == Some(own) {
            new.map(Change::GivesWayTo).or((!self.is_deletion).then_some(Change::StopsMatching))
        } else {
            None
        }
    }

    /// The keys of the present policy of this name that the new one lacks.
    fn keys_lost_of(&self, name: &str) -> Option<String> {
        self.rule.lacks_of(winner(self.before, self.rule.is_operators, |old| old.name == name)?)
    }

    fn describe(&self, change: &Change<'_>, names: &[String]) -> String {
        let (noun, own, names) = (self.rule.noun(), &self.rule.name, listed(names));
        match change {
            Change::Displaces(old) => {
                let lost = self.keys_lost_of(old).map_or_else(String::new, |keys| {
                    format!(
                        ". Only one {noun} applies to a name, so add {keys} to {own} to keep that"
                    )
                });
                format!("{noun} {own} displaces {noun} {old} from {names}{lost}")
            }
            Change::IsOutrankedBy(old) => format!(
                "{noun} {own} has no effect on {names}, where {noun} {old} outranks it. Only one \
                 {noun} applies to a name: the one with the highest priority, and then the first \
                 by name"
            ),
            Change::IgnoresKey { key, reason } => {
                format!("{key} of {noun} {own} has no effect on {names}: {reason}")
            }
            Change::StopsMatching => format!("{noun} {own} stops applying to {names}"),
            Change::GivesWayTo(hidden) => {
                format!("{noun} {own} stops applying to {names}, where {noun} {hidden} takes over")
            }
            Change::SkipsForKey(key) => format!(
                "{noun} {own} skips {names}, whose type does not support {key}. Set one {noun} for \
                 each type"
            ),
        }
    }
}
