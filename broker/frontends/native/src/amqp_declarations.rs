//! Native requests that list and recreate AMQP declarations, for backups.

use bellwether_amqp::ARGUMENTS_JSON_BYTES_MAX;
use bellwether_cluster::auth::Rights;
use bellwether_cluster::metadata::{Catalog, check_redeclared};
use bellwether_coordinator::records;
use bellwether_frontends_common::topology::{NewQueue, Topology};
use bellwether_options::settle_further;
use bellwether_protocol::client::{
    AmqpDeclaration, AmqpRequest, Destination, Response, TopologyQuery,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::VirtualHost;
use serde_json::{Map, Value};

/// Declarations per page: 1 MiB if all have the largest arguments.
const PAGE_ENTRIES: usize = 64;

/// Queue definitions read per acquisition of the catalog's lock.
const SCAN_QUEUES: u32 = PAGE_ENTRIES as u32;

/// The deepest nesting of arguments. It is above what an AMQP table converts to, and below the
/// limit of 128 at which the stored record could no longer be parsed.
const ARGUMENTS_DEPTH_MAX: usize = 100;

pub(super) async fn execute(
    topology: &Topology,
    host: &VirtualHost,
    rights: &Rights,
    request: AmqpRequest,
) -> Result<Response, ErrorBody> {
    match request {
        AmqpRequest::ListDeclarations { after } => {
            let page = page(topology.catalog(), host, rights, after.as_ref());
            Ok(Response::AmqpDeclarations(page))
        }
        AmqpRequest::DeclareQueue { queue, mut options, declaration } => {
            let mut wanted = to_record(&declaration)?;
            settle_further(&mut options, Some(&mut wanted.arguments))
                .map_err(|text| ErrorBody::not_done(ErrorCode::InvalidOption, text))?;
            let new = NewQueue {
                name: &queue,
                options: &options,
                amqp: Some(wanted.clone()),
                owner: None,
                is_server_named: false,
            };
            let (found, created) = topology.create_queue(host, new).await?;
            if !created {
                check_redeclared(&found, &options, Some(&wanted))?;
            }
            Ok(Response::Done)
        }
        AmqpRequest::DeclareExchange { exchange, options, declaration } => {
            let wanted = to_record(&declaration)?;
            let (found_options, found) =
                topology.create_exchange(host, &exchange, &options, &wanted).await?;
            if found_options == options && found == Some(wanted) {
                return Ok(Response::Done);
            }
            let text =
                format!("exchange {exchange} exists but was declared differently; delete it first");
            Err(ErrorBody::not_done(ErrorCode::OptionsDiffer, text))
        }
        AmqpRequest::AttachImporter { .. } => {
            let text = "internal error: an importer must be attached by its connection";
            Err(ErrorBody::not_done(ErrorCode::Internal, text))
        }
    }
}

/// The declarations that follow `after`: exchanges by name, then queues by name.
fn page(
    catalog: &Catalog,
    host: &VirtualHost,
    rights: &Rights,
    after: Option<&Destination>,
) -> Vec<(Destination, AmqpDeclaration)> {
    let mut page = Vec::new();
    let mut last_queue = after.and_then(Destination::queue).cloned();
    let mut last_exchange = match after {
        Some(Destination::Exchange(name)) => Some(name.clone()),
        Some(Destination::Queue(_)) | None => None,
    };
    while last_queue.is_none() && page.len() < PAGE_ENTRIES {
        let room = PAGE_ENTRIES - page.len();
        let names = catalog.exchange_names(
            host,
            &TopologyQuery::default(),
            last_exchange.as_ref(),
            PAGE_ENTRIES,
        );
        let Some(last) = names.last() else { break };
        last_exchange = Some(last.clone());
        let visible = names.into_iter().filter(|name| rights.can_see(name.as_str()));
        let declared = visible.filter_map(|name| {
            let record = catalog.find_exchange(host, &name)?.1?;
            Some((Destination::Exchange(name), from_record(&record)))
        });
        page.extend(declared.take(room));
    }
    while page.len() < PAGE_ENTRIES {
        let queues = catalog
            .definitions(host, last_queue.as_ref(), SCAN_QUEUES, |name| rights.can_see(name));
        let Some((last, _)) = queues.last() else { break };
        last_queue = Some(last.clone());
        let declared = queues.into_iter().filter_map(|(name, _)| {
            let declaration = from_record(catalog.find_queue(host, &name)?.amqp.as_ref()?);
            Some((Destination::Queue(name), declaration))
        });
        let room = PAGE_ENTRIES - page.len();
        page.extend(declared.take(room));
    }
    page
}

fn from_record(record: &records::AmqpDeclaration) -> AmqpDeclaration {
    let arguments = Value::Object(record.arguments.clone()).to_string();
    AmqpDeclaration { durable: record.durable, arguments }
}

pub(super) fn to_record(
    declaration: &AmqpDeclaration,
) -> Result<records::AmqpDeclaration, ErrorBody> {
    let invalid = |why: String| {
        ErrorBody::not_done(ErrorCode::InvalidOption, format!("the AMQP arguments are {why}"))
    };
    if declaration.arguments.len() > ARGUMENTS_JSON_BYTES_MAX {
        return Err(invalid(format!("longer than {ARGUMENTS_JSON_BYTES_MAX} bytes")));
    }
    let arguments: Map<String, Value> = serde_json::from_str(&declaration.arguments)
        .map_err(|error| invalid(format!("not a JSON object: {error}")))?;
    if arguments.values().any(|value| depth(value) > ARGUMENTS_DEPTH_MAX) {
        return Err(invalid(format!("nested more than {ARGUMENTS_DEPTH_MAX} levels deep")));
    }
    Ok(records::AmqpDeclaration { durable: declaration.durable, arguments, ..Default::default() })
}

/// The parser's own limit bounds this recursion.
fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use bellwether_cluster::metadata::test_support::{TestBroker, host, queue};
    use bellwether_protocol::client::{ExchangeKind, QueueOptions};
    use bellwether_protocol::names::ExchangeName;

    use super::*;

    fn anonymous() -> std::sync::Arc<Rights> {
        bellwether_cluster::auth::Access::new(None, host()).rights().clone()
    }

    fn declaration(arguments: &str) -> AmqpDeclaration {
        AmqpDeclaration { durable: false, arguments: arguments.to_owned() }
    }

    async fn declare_queue(
        topology: &Topology,
        name: &str,
        arguments: &str,
    ) -> Result<(), ErrorCode> {
        let (options, declaration) = (QueueOptions::default(), declaration(arguments));
        let request = AmqpRequest::DeclareQueue { queue: queue(name), options, declaration };
        let answer = execute(topology, &host(), &anonymous(), request).await;
        answer.map(drop).map_err(|error| error.code)
    }

    #[tokio::test]
    async fn pages_list_every_declaration_once_and_nothing_native() {
        let broker = TestBroker::new().await;
        let topology = Topology::new(broker.declarations.clone(), None);
        broker.declare("native").await;
        let mut expected = Vec::new();
        for index in 0..PAGE_ENTRIES + 3 {
            let exchange = ExchangeName::new(format!("x{index:03}")).unwrap();
            expected.push((Destination::Exchange(exchange.clone()), declaration("{}")));
            let (options, declaration) = (ExchangeKind::Topic.into(), declaration("{}"));
            let request = AmqpRequest::DeclareExchange { exchange, options, declaration };
            execute(&topology, &host(), &anonymous(), request).await.unwrap();
        }
        for index in 0..PAGE_ENTRIES {
            let (name, arguments) = (format!("q{index:03}"), r#"{"a":[1]}"#);
            declare_queue(&topology, &name, arguments).await.unwrap();
            expected.push((Destination::Queue(queue(&name)), declaration(arguments)));
        }
        let mut listed: Vec<(Destination, AmqpDeclaration)> = Vec::new();
        for size in [PAGE_ENTRIES, PAGE_ENTRIES, 3, 0] {
            let next =
                page(&broker.catalog, &host(), &anonymous(), listed.last().map(|(name, _)| name));
            assert_eq!(next.len(), size);
            listed.extend(next);
        }
        assert_eq!(listed, expected);
    }

    #[tokio::test]
    async fn a_repeated_declaration_succeeds_and_a_different_or_invalid_one_is_refused() {
        let broker = TestBroker::new().await;
        let topology = Topology::new(broker.declarations.clone(), None);
        let declare = async |arguments: &str| declare_queue(&topology, "q", arguments).await;
        let deep = format!(r#"{{"a":{}{}}}"#, "[".repeat(120), "]".repeat(120));
        let long = format!(r#"{{"a":"{}"}}"#, "x".repeat(ARGUMENTS_JSON_BYTES_MAX));
        for invalid in ["[]", "{", &deep, &long] {
            assert_eq!(declare(invalid).await, Err(ErrorCode::InvalidOption));
        }
        assert_eq!((declare("{}").await, declare("{}").await), (Ok(()), Ok(())));
        assert_eq!(declare(r#"{"a":1}"#).await, Err(ErrorCode::OptionsDiffer));
    }
}
