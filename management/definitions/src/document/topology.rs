//! The sections with virtual hosts, policies, exchanges, queues and bindings.

use bellwether_client::{Destination, ExchangeName, QueueName};
use bellwether_protocol::deduplication::DEDUPLICATING_TYPE;
use bellwether_protocol::delayed_exchange::DELAYED_TYPE;
use bellwether_protocol::federation::UPSTREAM_TYPE;
use bellwether_protocol::hash_exchange::HashExchange;

use super::{BindingRow, RESERVED_PREFIX, Reader, Row, insert_once};
use crate::json::Invalid;
use crate::report::Object;
use crate::sessions::{Session, client_and_qos};
use crate::{Exchange, Queue, policy, vhost};

const RESERVED: &str = "only the broker creates names that begin with amq.";

impl Reader {
    pub(super) fn read_virtual_host(&mut self, row: Row<'_>) -> Result<(), Invalid> {
        let options = vhost::parse(row.value)?;
        if options.as_ref().is_some_and(|it| it.default_queue_type.as_deref() == Some("stream")) {
            let text = "a stream must state its type, so a queue without one is an ordinary queue";
            self.note(row.object.clone().remark(text));
        }
        let protected = "protected_from_deletion";
        if row.value[protected] == true || row.value["metadata"][protected] == true {
            self.note(row.object.clone().remark("it is not protected from deletion"));
        }
        self.host(&row.host).options = options;
        self.read_limits(&row.host, row.fields.get("limits"))
    }

    pub(super) fn read_policy(&mut self, row: Row<'_>) -> Result<(), Invalid> {
        let parsed = policy::parse(&row.object.name, row.value)?;
        if !parsed.remarks.is_empty() {
            self.note(row.object.remark(parsed.remarks.join("; ")));
        }
        let name = parsed.details.policy.name.clone();
        insert_once(&mut self.host(&row.host).policies, name, parsed.details)
    }

    pub(super) fn read_exchange(&mut self, row: Row<'_>) -> Result<(), Invalid> {
        let name = ExchangeName::new(&row.object.name)?;
        if name.is_default() || Exchange::standard(name.as_str()).is_some() {
            return Ok(());
        }
        let why = match row.fields.text("type")? {
            _ if name.as_str().starts_with(RESERVED_PREFIX) => RESERVED.to_owned(),
            Some(kind) if is_unsupported_plugin(kind) => {
                format!("the type {kind:?} is not supported")
            }
            _ => {
                let exchange = Exchange::parse(name.as_str(), row.value)?;
                return insert_once(&mut self.host(&row.host).exchanges, name, exchange);
            }
        };
        self.skip(row, Destination::Exchange(name), why);
        Ok(())
    }

    pub(super) fn read_queue(&mut self, row: Row<'_>) -> Result<(), Invalid> {
        let name = QueueName::new(&row.object.name)?;
        let arguments = &row.value["arguments"];
        let kind = arguments["x-queue-type"].as_str().or(row.value["type"].as_str());
        let why = match kind {
            _ if name.as_str().starts_with(RESERVED_PREFIX) => RESERVED,
            Some("rabbit_mqtt_qos0_queue") => "an MQTT session needs no queue here",
            _ => {
                if let Some((client_id, _)) = client_and_qos(&name) {
                    let session = Session::of_queue(arguments);
                    self.host(&row.host).sessions.insert(client_id.to_owned(), session);
                    return Ok(());
                }
                let queue = Queue::parse(name.as_str(), &row.host, row.value)?;
                if arguments["x-overflow"] == "reject-publish-dlx" {
                    self.note(row.object.remark("reject-publish-dlx acts as reject-publish"));
                }
                return insert_once(&mut self.host(&row.host).queues, name, queue);
            }
        };
        self.skip(row, Destination::Queue(name), why.to_owned());
        Ok(())
    }

    pub(super) fn read_binding(&mut self, row: Row<'_>) -> Result<(), Invalid> {
        let source = ExchangeName::new(&row.object.name)?;
        let name = row.fields.required("destination")?;
        let destination = match row.fields.nonempty("destination_type")?.unwrap_or("queue") {
            "queue" => Destination::Queue(QueueName::new(name)?),
            "exchange" => Destination::Exchange(ExchangeName::new(name)?),
            other => {
                return Err(Invalid(format!(
                    "\"destination_type\" is {other:?}; use queue or exchange"
                )));
            }
        };
        let key = row.fields.text("routing_key")?.unwrap_or_default();
        let object = Object::binding(&row.host, source.as_str(), name, key);
        if !source.is_default() {
            let binding = BindingRow { object, source, destination, body: row.value.clone() };
            self.host(&row.host).bindings.push(binding);
        } else if key != name {
            self.note(object.skipped("the default exchange routes only by queue name"));
        }
        Ok(())
    }

    fn skip(&mut self, row: Row<'_>, end: Destination, why: String) {
        self.host(&row.host).skipped.insert(end);
        self.note(row.object.skipped(why));
    }
}

fn is_unsupported_plugin(exchange_type: &str) -> bool {
    exchange_type.starts_with("x-")
        && exchange_type != DELAYED_TYPE
        && exchange_type != DEDUPLICATING_TYPE
        && exchange_type != UPSTREAM_TYPE
        && HashExchange::named(exchange_type).is_none()
}
