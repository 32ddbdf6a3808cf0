//! Import: turns a published message into a native message's headers, priority, TTL and body.

use bellwether_amqp::Field;
use bellwether_amqp::message::import_decoded;
use bellwether_protocol::amqp_properties::SECTIONS;
use bellwether_protocol::message::Properties;
use bellwether_protocol::names::RoutingKey;
use bytes::Bytes;

use super::sections::{Header, Kind, Sections};
use super::to_basic::to_basic;
use super::{framing, original};
use crate::{Error, condition};

/// The limit for a message's annotations, properties and footer. Native headers hold them twice,
/// and need space for a dead letter's history.
const METADATA_BYTES_MAX: usize = 30 * 1024;

/// A published message in native form.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Imported {
    /// The encoded native headers.
    pub headers: Option<Bytes>,
    pub properties: Properties,
    /// Shares the memory of the payload, unless it was joined from several data sections.
    pub body: Bytes,
    /// The `user-id` property, which the caller compares with the login.
    pub user_id: Option<Bytes>,
    /// The routing keys in the annotation `x-cc`. They may repeat.
    pub extra_keys: Vec<RoutingKey>,
    pub to: Option<String>,
    pub subject: Option<String>,
}

/// Converts the messages of one publisher.
#[derive(Debug, Default)]
pub struct Importer {
    plain: Option<Box<Plain>>,
}

/// The conversion of the last message that had only a header and a body.
#[derive(Debug)]
struct Plain {
    header: Header,
    is_encoded: bool,
    headers: Option<Bytes>,
    properties: Properties,
}

impl Importer {
    /// # Errors
    /// If the message is malformed, or if the sections around its body are too large.
    pub fn import(&mut self, payload: &Bytes) -> Result<Imported, Error> {
        let sections = Sections::split(payload)?;
        if sections.body_kind == Some(Kind::Data) && sections.data.is_none() {
            let (body, framing) = framing::join(sections.body)?;
            let joined = Sections { data: Some(&body), framing: &framing, ..sections };
            return convert(&joined, body.clone());
        }
        let body = payload.slice_ref(sections.data.unwrap_or(sections.body));
        if original::is_needed(&sections) {
            return convert(&sections, body);
        }
        let header = sections.header()?;
        let is_encoded = sections.data.is_none();
        if let Some(plain) = &self.plain
            && plain.header == header
            && plain.is_encoded == is_encoded
        {
            let headers = plain.headers.clone();
            return Ok(Imported {
                headers,
                properties: plain.properties,
                body,
                ..Imported::default()
            });
        }
        let imported = convert(&sections, body)?;
        let headers = imported.headers.clone();
        self.plain =
            Some(Box::new(Plain { header, is_encoded, headers, properties: imported.properties }));
        Ok(imported)
    }
}

fn convert(sections: &Sections<'_>, body: Bytes) -> Result<Imported, Error> {
    let size = sections.metadata_bytes();
    if size > METADATA_BYTES_MAX {
        let text = format!(
            "the message's annotations, properties and footer take {size} bytes, and at most \
             {METADATA_BYTES_MAX} are allowed; move large values to the body"
        );
        return Err(Error::new(condition::PRECONDITION_FAILED, text));
    }
    let metadata = sections.metadata()?;
    let mut basic = to_basic(&metadata, sections.data.is_none() && !body.is_empty());
    if original::is_needed(sections) {
        let original = Field::Bytes(original::encode(sections));
        basic.headers.get_or_insert_default().set(SECTIONS, original);
    }
    let native = import_decoded(basic)?;
    Ok(Imported {
        headers: native.headers,
        properties: native.properties,
        body,
        user_id: metadata.properties.user_id.filter(|user| !user.is_empty()),
        extra_keys: native.extra_keys,
        to: metadata.properties.to,
        subject: metadata.properties.subject,
    })
}
