//! What setting or deleting a policy would change beyond its own options. Only one policy and one
//! operator policy apply to a name, so a change can switch another off or on, and drop messages.

use std::collections::BTreeMap;
use std::time::SystemTime;

use bellwether_client::Client;
use bellwether_definitions::policy_effect::{DropLimits, Situation, winner, with_rule};
pub use bellwether_definitions::policy_effect::{ReadError as PreviewError, Rule};

use super::text::counted;

/// The names in one warning. The others are only counted.
const NAMED_MAX: usize = 5;

/// The result of [`preview`] and of [`preview_deletion`].
#[derive(Debug, Default)]
pub struct Preview {
    /// The queues and exchanges that would get the policy.
    pub applies_to: u64,
    /// About how many messages would leave their queues at once. `None` if a leader did not answer.
    pub dropped_messages: Option<u64>,
    /// Sentences without a full stop.
    pub warnings: Vec<String>,
}

/// What happens to a queue or an exchange.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Change<'a> {
    Displaces(&'a str),
    IsOutrankedBy(&'a str),
    StopsMatching,
    GivesWayTo(&'a str),
    SkipsForKey(&'static str),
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
        return Ok(Preview { dropped_messages: Some(0), ..Preview::default() });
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
        for queue in &situation.queues {
            let change = self.change_of(&|rule| rule.matches(queue), &mut preview);
            let skip = self.rule.unsupported_key(queue).filter(|_| !self.is_deletion);
            for change in change.into_iter().chain(skip.map(Change::SkipsForKey)) {
                changes.entry(change).or_default().push(format!("queue {}", queue.summary.name));
            }
        }
        for name in exchanges.iter().map(|it| &it.name).filter(|name| !name.is_default()) {
            let matches = |rule: &Rule| rule.matches_exchange(name.as_str());
            if let Some(change) = self.change_of(&matches, &mut preview) {
                changes.entry(change).or_default().push(format!("exchange {name}"));
            }
        }
        if let Some(keys) = self.keys_lost_of(&self.rule.name) {
            let (noun, name) = (self.rule.noun(), &self.rule.name);
            preview.warnings.push(format!("this replaces {noun} {name}, which also set {keys}"));
        }
        preview.warnings.extend(changes.iter().map(|(change, names)| self.describe(change, names)));
        self.add_drops(situation, &mut preview);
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

    fn add_drops(&self, situation: &Situation, preview: &mut Preview) {
        let now_ms = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64);
        let mut losing = Vec::new();
        let mut unknown = Vec::new();
        let mut expiring = Vec::new();
        for queue in &situation.queues {
            let name = &queue.summary.name;
            let old = DropLimits::of(queue, self.before);
            let new = DropLimits::of(queue, &self.after);
            let Some(activity) = &queue.activity else {
                unknown.extend(new.is_below(&old).then(|| format!("queue {name}")));
                continue;
            };
            let excess = new.excess(activity, now_ms);
            if new.is_below(&old) && excess > 0 {
                let how = if new.has_dead_letter_exchange { " as dead letters" } else { "" };
                let mut text = format!("{excess} from queue {name}{how}");
                if new.is_over_bytes(activity) {
                    text += &format!(" (up to {} if their sizes differ)", activity.ready);
                }
                losing.push((excess, text));
            }
            if new.expires_before(&old) && activity.consumers == 0 && activity.ready > 0 {
                expiring.push(format!("queue {name} with {}", messages(activity.ready)));
            }
        }
        losing.sort_by_key(|(excess, _)| std::cmp::Reverse(*excess));
        let total = losing.iter().map(|(excess, _)| excess).sum();
        let losing: Vec<String> = losing.into_iter().map(|(_, text)| text).collect();
        preview.dropped_messages = unknown.is_empty().then_some(total);
        for (intro, names) in [
            (format!("this drops about {} at once:", messages(total)), losing),
            ("no leader has said how many messages this drops from".to_owned(), unknown),
            ("unless they are used, the new expiry deletes".to_owned(), expiring),
        ] {
            if !names.is_empty() {
                preview.warnings.push(format!("{intro} {}", listed(&names)));
            }
        }
    }
}

fn messages(count: u64) -> String {
    counted(count, "message", "messages")
}

fn listed(names: &[String]) -> String {
    let first = names[..names.len().min(NAMED_MAX)].join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => first,
        more => format!("{first} and {}", counted(more as u64, "other", "others")),
    }
}
