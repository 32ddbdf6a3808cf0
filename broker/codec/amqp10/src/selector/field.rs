//! The fields of a message that a filter can name.

use super::operand::Operand;
use super::{InvalidSelector, invalid};
use crate::message::{MessageProperties, Metadata};

/// The priority of a message that states none (3.2.1).
const DEFAULT_PRIORITY: u8 = 4;

type ReadProperty = fn(&MessageProperties) -> Option<Operand<'_>>;

#[derive(Debug)]
pub(super) enum Field {
    Priority,
    Property(ReadProperty),
    Application(String),
}

impl Field {
    /// The field that SQL calls `section.name`.
    pub fn qualified(section: &str, name: &str) -> Result<Field, InvalidSelector> {
        match section {
            "h" | "header" if name == "priority" => Ok(Field::Priority),
            "p" | "properties" => Field::property(&name.replace('_', "-")),
            "a" | "application_properties" => Ok(Field::Application(name.to_owned())),
            _ => Err(invalid(format!(
                "cannot filter by {section}.{name}; use h.priority, p.NAME or an application \
                 property, in [brackets] if its name has a dot"
            ))),
        }
    }

    /// A field of the properties section.
    pub fn property(name: &str) -> Result<Field, InvalidSelector> {
        let read: ReadProperty = match name {
            "message-id" => |of| of.message_id.as_ref().map(Operand::of),
            "user-id" => |of| of.user_id.as_deref().map(Operand::Bytes),
            "to" => |of| of.to.as_deref().map(Operand::text),
            "subject" => |of| of.subject.as_deref().map(Operand::text),
            "reply-to" => |of| of.reply_to.as_deref().map(Operand::text),
            "correlation-id" => |of| of.correlation_id.as_ref().map(Operand::of),
            "content-type" => |of| of.content_type.as_ref().map(|name| Operand::text(&name.0)),
            "content-encoding" => {
                |of| of.content_encoding.as_ref().map(|name| Operand::text(&name.0))
            }
            "absolute-expiry-time" => |of| of.absolute_expiry_time.map(Operand::integer),
            "creation-time" => |of| of.creation_time.map(Operand::integer),
            "group-id" => |of| of.group_id.as_deref().map(Operand::text),
            "group-sequence" => |of| of.group_sequence.map(Operand::integer),
            "reply-to-group-id" => |of| of.reply_to_group_id.as_deref().map(Operand::text),
            _ => return Err(invalid(format!("the properties section has no field {name:?}"))),
        };
        Ok(Field::Property(read))
    }

    pub fn read<'a>(&self, message: &'a Metadata) -> Operand<'a> {
        let found = match self {
            Field::Priority => {
                Some(Operand::integer(message.header.priority.unwrap_or(DEFAULT_PRIORITY)))
            }
            Field::Property(read) => read(&message.properties),
            Field::Application(name) => message.application_properties.get(name).map(Operand::of),
        };
        found.unwrap_or(Operand::Unknown)
    }
}
