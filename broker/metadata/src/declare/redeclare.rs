//! Native redeclarations: which options are compared, and the text that names those which differ.

use std::collections::BTreeSet;

use bellwether_coordinator::records::{AmqpDeclaration, QueueDefinition};
use bellwether_options::{Compared, DEDUPLICATION_KEYS, Difference, Object, Scope};
use bellwether_protocol::client::QueueOptions;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::QueueName;
use bellwether_shard::names::QueueKind;
use serde_json::Value;

use super::placement::min_isr;
use super::{arguments, streams};
use crate::cache::effective::declared_options;

/// Arguments are a client's text, so a refusal shows a limited number of them, and their starts.
const DIFFERENCES_MAX: usize = 16;
const SHOWN_CHARACTERS: usize = 100;

/// A stored queue as a redeclare compares it.
#[must_use]
pub fn compared(queue: &QueueDefinition) -> Compared {
    let arguments = queue.amqp.as_ref().map(|amqp| &amqp.arguments);
    Compared::new(QueueKind::of(queue.queue).is_stream(), &declared_options(queue), arguments)
}

/// Checks that a native client's declaration matches the queue, whichever protocol created it.
///
/// # Errors
/// `OptionsDiffer`, with the options that do.
pub fn check_redeclared(
    found: &QueueDefinition,
    options: &QueueOptions,
    amqp: Option<&AmqpDeclaration>,
) -> Result<(), ErrorBody> {
    let all = match amqp {
        _ if found.owner.is_some() => vec!["exclusive is true, not false".to_owned()],
        Some(wanted) => argument_differences(found, options, wanted),
        None => {
            let (is, earlier) = (declared_options(found), &found.earlier_values);
            native_differences(&is, &compared(found), options, earlier)
        }
    };
    let or_update = "change its limits with `queue update`, ";
    if all.is_empty() { Ok(()) } else { Err(refusal(&found.name, &all, or_update)) }
}

/// The refusal of an ephemeral queue's declaration, in which every option must be the same.
#[must_use]
pub fn refused_options(name: &QueueName, is: &QueueOptions, asked: &QueueOptions) -> ErrorBody {
    let mut all = native_differences(is, &Compared::new(false, is, None), asked, &Object::new());
    all.extend(difference("strict", is.strict, asked.strict));
    refusal(name, &all, "")
}

fn native_differences(
    is: &QueueOptions,
    own: &Compared,
    asked: &QueueOptions,
    earlier: &Object,
) -> Vec<String> {
    let given = Compared::new(false, asked, None);
    let mut all = Vec::from_iter(difference("replicas", is.replicas, asked.replicas));
    all.extend(difference("min-isr", min_isr(is), min_isr(asked)));
    all.extend(difference("class", is.class.to_string(), asked.class.to_string()));
    all.extend(own.differences(&given, Scope::Native, earlier).into_iter().filter_map(text));
    all.extend(difference("auto-delete", is.lifetime.auto_delete, asked.lifetime.auto_delete));
    all
}

/// A stream, a grouped queue and a deduplicating queue match by meaning. Any other declaration
/// comes from a backup or an import, and must have the same arguments.
fn argument_differences(
    found: &QueueDefinition,
    options: &QueueOptions,
    wanted: &AmqpDeclaration,
) -> Vec<String> {
    let is_stream = QueueKind::of(found.queue).is_stream();
    let wants_stream = streams::is_stream(Some(wanted));
    if !wants_stream && !arguments::groups_or_deduplicates(wanted) {
        let Some(own) = &found.amqp else {
            return vec!["it was declared without AMQP's arguments".to_owned()];
        };
        let durable = difference("durable", own.durable, wanted.durable).into_iter();
        return durable.chain(entry_differences(&own.arguments, &wanted.arguments)).collect();
    }
    if is_stream != wants_stream {
        let kind = |is_stream| if is_stream { "stream" } else { "queue" };
        return vec![format!("type is {}, not {}", kind(is_stream), kind(wants_stream))];
    }
    let asked = Compared::new(wants_stream, options, Some(&wanted.arguments));
    let mut all =
        compared(found).differences(&asked, Scope::NativeWithArguments, &found.earlier_values);
    // The declaration of a queue whose release ignored these arguments must keep succeeding.
    if arguments::names_deduplication(found.amqp.as_ref()) && !found.reads_deduplication {
        all.retain(|one| !DEDUPLICATION_KEYS.contains(&one.key));
    }
    let auto_delete =
        difference("auto-delete", found.lifetime.auto_delete, options.lifetime.auto_delete);
    all.into_iter().filter_map(text).chain(auto_delete).collect()
}

fn text(Difference { key, current, asked }: Difference) -> Option<String> {
    difference(key, current, asked)
}

fn refusal(name: &QueueName, differences: &[String], remedy: &str) -> ErrorBody {
    let mut listed = differences[..differences.len().min(DIFFERENCES_MAX)].join("; ");
    if differences.len() > DIFFERENCES_MAX {
        listed += "; and more";
    }
    let text = format!(
        "queue {name} exists with other options: {listed}; declare it with the same options, \
         {remedy}or delete it first"
    );
    ErrorBody::not_done(ErrorCode::OptionsDiffer, text)
}

fn entry_differences(is: &Object, asked: &Object) -> Vec<String> {
    let names: BTreeSet<&String> = is.keys().chain(asked.keys()).collect();
    let compare = |name: &String| difference(name, is.get(name).cloned(), asked.get(name).cloned());
    names.into_iter().filter_map(compare).collect()
}

fn difference<T: Into<Value>>(what: &str, is: T, asked: T) -> Option<String> {
    let (is, asked): (Value, Value) = (is.into(), asked.into());
    let shown = |value: &Value| match value {
        Value::Null => "none".to_owned(),
        value => start_of(&value.to_string()),
    };
    (is != asked).then(|| format!("{} is {}, not {}", start_of(what), shown(&is), shown(&asked)))
}

fn start_of(text: &str) -> String {
    match text.char_indices().nth(SHOWN_CHARACTERS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_ephemeral_queue_names_each_option_that_differs() {
        let is = QueueOptions::default();
        let mut asked = QueueOptions { single_active_consumer: true, ..is.clone() };
        asked.limits.max_length = Some(5);
        let text = refused_options(&QueueName::new("q").unwrap(), &is, &asked).message;
        let expected = ": max-length is none, not 5; single-active-consumer is none, not true; ";
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn many_long_arguments_give_a_short_refusal() {
        let asked = (0..100).map(|n| (format!("x-{n:02}"), json!("é".repeat(1_000)))).collect();
        let differences = entry_differences(&Object::new(), &asked);
        let text = refusal(&QueueName::new("q").unwrap(), &differences, "").message;
        assert!(text.contains("x-00 is none, not \"éé") && text.contains("and more"), "{text}");
        assert!(text.len() < 4_096, "{}", text.len());
    }
}
