//! Refused redeclarations: the text that names the options which differ. The callers decide what is
//! refused.

use std::collections::BTreeSet;

use bellwether_coordinator::records::{AmqpDeclaration, QueueDefinition};
use bellwether_options::{DEDUPLICATION_KEYS, Settings};
use bellwether_protocol::client::QueueOptions;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::QueueName;
use bellwether_shard::names::QueueKind;
use serde_json::{Map, Value};

use super::groups::{group_by, is_same_grouped_queue};
use super::streams::is_stream;
use super::{auto_delete, deduplication, queue_limits};

/// Arguments are a client's text, so a refusal shows a limited number of them, and their starts.
const DIFFERENCES_MAX: usize = 16;
const SHOWN_CHARACTERS: usize = 100;

/// The refusal of a declaration with arguments: that of a stream, of a grouped or deduplicating
/// queue, or of a queue that AMQP has declared.
#[must_use]
pub fn refused_declaration(
    found: &QueueDefinition,
    options: &QueueOptions,
    wanted: &AmqpDeclaration,
) -> ErrorBody {
    let (is, asked) = (QueueKind::of(found.queue).is_stream(), is_stream(Some(wanted)));
    let kind = |is_stream| if is_stream { "stream" } else { "queue" };
    let mut all = Vec::new();
    if found.owner.is_some() {
        all.push("exclusive is true, not false".to_owned());
    } else if is != asked {
        all.push(format!("type is {}, not {}", kind(is), kind(asked)));
    } else if is {
        let age = |amqp: Option<&AmqpDeclaration>| amqp?.arguments.get("x-max-age").cloned();
        all.extend(difference("max_bytes", found.limits.max_bytes, options.limits.max_bytes));
        all.extend(difference("max_age", age(found.amqp.as_ref()), age(Some(wanted))));
        all.extend(deduplication_differences(found, wanted));
    } else if is_same_grouped_queue(found, options, wanted).is_some() {
        let (own, given) = (group_by(found.amqp.as_ref()), group_by(Some(wanted)));
        all.extend(difference("group_by", own.cloned(), given.cloned()));
        let asked = (queue_limits::stored(options), &options.dead_letters);
        all.extend(queue_limits::differences((found.limits, &found.dead_letters), asked));
        all.extend(auto_delete::differences(found.lifetime, options.lifetime));
        all.extend(deduplication_differences(found, wanted));
    } else if let Some(own) = &found.amqp {
        all.extend(difference("durable", own.durable, wanted.durable));
        all.extend(entry_differences(&own.arguments, &wanted.arguments));
    } else {
        all.push("it was declared without AMQP's arguments".to_owned());
    }
    refusal(&found.name, &all)
}

/// The refusal of an ephemeral queue's declaration, in which every option must be the same.
#[must_use]
pub fn refused_options(name: &QueueName, is: &QueueOptions, asked: &QueueOptions) -> ErrorBody {
    let each = |options: &QueueOptions| {
        [
            ("replicas", Value::from(options.replicas)),
            ("min_isr", options.min_isr.into()),
            ("strict", options.strict.into()),
            ("class", options.class.to_string().into()),
            ("single_active_consumer", options.single_active_consumer.into()),
            ("group_by", options.group_by.as_ref().map(ToString::to_string).into()),
            ("deduplication", options.deduplication.as_ref().map(|it| format!("{it:?}")).into()),
        ]
    };
    let both = each(is).into_iter().zip(each(asked));
    let mut all: Vec<_> =
        both.filter_map(|((what, is), (_, asked))| difference(what, is, asked)).collect();
    let limits = (is.limits, &is.dead_letters);
    all.extend(queue_limits::differences(limits, (asked.limits, &asked.dead_letters)));
    all.extend(auto_delete::differences(is.lifetime, asked.lifetime));
    let text = format!(
        "queue {name} exists with other options: {}; declare it with the same options, or delete \
         it first",
        all.join("; ")
    );
    ErrorBody::not_done(ErrorCode::OptionsDiffer, text)
}

pub(super) fn refusal(name: &QueueName, differences: &[String]) -> ErrorBody {
    let mut listed = differences[..differences.len().min(DIFFERENCES_MAX)].join("; ");
    if differences.len() > DIFFERENCES_MAX {
        listed += "; and more";
    }
    let text = format!(
        "queue {name} exists with other options: {listed}; declare it with the same options, \
         change its limits with `queue update`, or delete it first"
    );
    ErrorBody::not_done(ErrorCode::OptionsDiffer, text)
}

fn deduplication_differences(found: &QueueDefinition, wanted: &AmqpDeclaration) -> Vec<String> {
    if deduplication::is_same_deduplication(found, wanted) {
        return Vec::new();
    }
    let entries = |amqp: Option<&AmqpDeclaration>| {
        let settings = amqp.map(|it| Settings::of_arguments(&it.arguments)).unwrap_or_default();
        let mut entries = settings.to_json();
        entries.retain(|key, _| DEDUPLICATION_KEYS.contains(&key.as_str()));
        entries
    };
    entry_differences(&entries(found.amqp.as_ref()), &entries(Some(wanted)))
}

fn entry_differences(is: &Map<String, Value>, asked: &Map<String, Value>) -> Vec<String> {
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
        let expected = ": single_active_consumer is false, not true; max_length is none, not 5; ";
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn many_long_arguments_give_a_short_refusal() {
        let asked = (0..100).map(|n| (format!("x-{n:02}"), json!("é".repeat(1_000)))).collect();
        let differences = entry_differences(&Map::new(), &asked);
        let text = refusal(&QueueName::new("q").unwrap(), &differences).message;
        assert!(text.contains("x-00 is none, not \"éé") && text.contains("and more"), "{text}");
        assert!(text.len() < 4_096, "{}", text.len());
    }
}
