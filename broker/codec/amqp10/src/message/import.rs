//! Import: turns a published message into a native message's headers, priority, TTL and body.

use bellwether_amqp::message::{Imported as Native, import_decoded};
use bellwether_amqp::{BasicProperties, Exception, Field};
use bellwether_protocol::amqp_properties::SECTIONS;
use bellwether_protocol::message::{HEADERS_BYTES_MAX, Properties};
use bellwether_protocol::names::RoutingKey;
use bytes::Bytes;

use super::reduce::{LongBinaries, Reduction, reduced_original, remove_broker_annotations};
use super::sections::{Header, Kind, Metadata, Sections};
use super::to_basic::to_basic_with_key;
use super::{framing, original};
use crate::{Error, Value, condition};

/// The most bytes around a message's body that are decoded. Their 0-9-1 form must also fit in the
/// native headers.
pub const METADATA_BYTES_MAX: usize = 2 * HEADERS_BYTES_MAX;

/// The most metadata that keeps its bytes. Native headers hold it twice, and need space for a dead
/// letter's history.
pub(super) const EXACT_BYTES_MAX: usize = 30 * 1024;

/// The annotation with the type of a JMS destination, and its values for both kinds of topic.
const JMS_DESTINATION: &str = "x-opt-jms-dest";
const JMS_TOPICS: [i64; 2] = [1, 3];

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
    /// A JMS client has marked `to` as a topic.
    pub is_to_topic: bool,
    pub subject: Option<String>,
}

/// Converts the messages of one publisher.
#[derive(Debug, Default)]
pub struct Importer {
    plain: Option<Box<Plain>>,
    long_binaries: LongBinaries,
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
    /// For messages from another broker's stream.
    pub(super) fn of_copies() -> Importer {
        Importer { plain: None, long_binaries: LongBinaries::AreText }
    }

    /// # Errors
    /// If the message is malformed, or if the sections around its body are too large.
    pub fn import(&mut self, payload: &Bytes) -> Result<Imported, Error> {
        let sections = Sections::split(payload)?;
        if sections.body_kind == Some(Kind::Data) && sections.data.is_none() {
            let (body, framing) = framing::join(sections.body)?;
            let joined = Sections { data: Some(&body), framing: &framing, ..sections };
            return convert(&joined, body.clone(), self.long_binaries);
        }
        let body = payload.slice_ref(sections.data.unwrap_or(sections.body));
        if original::is_needed(&sections) {
            return convert(&sections, body, self.long_binaries);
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
        let imported = convert(&sections, body, self.long_binaries)?;
        let headers = imported.headers.clone();
        self.plain =
            Some(Box::new(Plain { header, is_encoded, headers, properties: imported.properties }));
        Ok(imported)
    }
}

fn convert(
    sections: &Sections<'_>,
    body: Bytes,
    long_binaries: LongBinaries,
) -> Result<Imported, Error> {
    let size = sections.metadata_bytes();
    if size > METADATA_BYTES_MAX {
        let text = format!(
            "the message's annotations, properties and footer take {size} bytes, and must fit in \
             {HEADERS_BYTES_MAX}; move large values to the body"
        );
        return Err(Error::new(condition::PRECONDITION_FAILED, text));
    }
    let mut metadata = sections.metadata()?;
    let is_encoded = sections.data.is_none() && !body.is_empty();
    let exact = (size <= EXACT_BYTES_MAX).then(|| {
        let original = original::is_needed(sections).then(|| original::encode(sections));
        store(to_basic_with_key(&metadata, is_encoded), original)
    });
    let native = match exact {
        Some(Ok(native)) => native,
        Some(Err(_)) | None => store_reduced(sections, &mut metadata, is_encoded, long_binaries)?,
    };
    let jms_destination = metadata.annotations.get(JMS_DESTINATION).and_then(Value::as_integer);
    Ok(Imported {
        headers: native.headers,
        properties: native.properties,
        body,
        user_id: metadata.properties.user_id.filter(|user| !user.is_empty()),
        extra_keys: native.extra_keys,
        to: metadata.properties.to,
        is_to_topic: jms_destination.is_some_and(|kind| JMS_TOPICS.contains(&kind)),
        subject: metadata.properties.subject,
    })
}

/// Gives up as little as possible to make large metadata fit, so that a client can send a message
/// again that it has received.
fn store_reduced(
    sections: &Sections<'_>,
    metadata: &mut Metadata,
    is_encoded: bool,
    long_binaries: LongBinaries,
) -> Result<Native, Exception> {
    let attempt = |metadata: &mut Metadata, reduction| {
        let mut basic = to_basic_with_key(metadata, is_encoded);
        if reduction == Reduction::ApplicationProperties {
            long_binaries.unify(metadata, &mut basic);
        }
        let original = reduced_original(sections, metadata, &basic, reduction);
        store(basic, original)
    };
    if sections.metadata_bytes() - sections.annotations.len() <= EXACT_BYTES_MAX
        && let Ok(native) = attempt(metadata, Reduction::Annotations)
    {
        return Ok(native);
    }
    if let Ok(native) = attempt(metadata, Reduction::ApplicationProperties) {
        return Ok(native);
    }
    remove_broker_annotations(&mut metadata.annotations);
    attempt(metadata, Reduction::ApplicationProperties)
}

pub(super) fn store(
    mut basic: BasicProperties,
    original: Option<Bytes>,
) -> Result<Native, Exception> {
    if let Some(original) = original {
        basic.headers.get_or_insert_default().set(SECTIONS, Field::Bytes(original));
    }
    import_decoded(basic)
}
