//! Basic properties: the part of a content header that follows the body size.
//!
//! ```text
//! flags: u16   the value of each property whose flag is set, from the highest bit down
//! ```

use bytes::{BufMut, Bytes, BytesMut};

use crate::wire::{Reader, put_short_string};
use crate::{Exception, ReplyCode, Table};

/// The flag of the first property.
const FIRST_FLAG: u16 = 1 << 15;
/// The flags that no property of the class `basic` uses. The lowest announces more flags.
const UNUSED_FLAGS: u16 = 0b11;

/// A message's properties, in wire order. Short strings are bytes, because clients put binary
/// values in them, especially in `correlation_id`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BasicProperties {
    pub content_type: Option<Bytes>,
    pub content_encoding: Option<Bytes>,
    pub headers: Option<Table>,
    /// 1 is transient and 2 is persistent.
    pub delivery_mode: Option<u8>,
    pub priority: Option<u8>,
    pub correlation_id: Option<Bytes>,
    pub reply_to: Option<Bytes>,
    /// The time to live in milliseconds, as decimal text.
    pub expiration: Option<Bytes>,
    pub message_id: Option<Bytes>,
    /// Seconds since the Unix epoch.
    pub timestamp: Option<u64>,
    /// The property `type`.
    pub kind: Option<Bytes>,
    pub user_id: Option<Bytes>,
    pub app_id: Option<Bytes>,
    pub cluster_id: Option<Bytes>,
}

impl BasicProperties {
    /// Decodes flags and values. Strings share the memory of `encoded`.
    pub fn decode(encoded: &Bytes) -> Result<Self, Exception> {
        let mut input = FlagReader::new(encoded)?;
        let properties = Self {
            content_type: input.optional(Reader::shared_short_string)?,
            content_encoding: input.optional(Reader::shared_short_string)?,
            headers: input.optional(Table::read)?,
            delivery_mode: input.optional(Reader::u8)?,
            priority: input.optional(Reader::u8)?,
            correlation_id: input.optional(Reader::shared_short_string)?,
            reply_to: input.optional(Reader::shared_short_string)?,
            expiration: input.optional(Reader::shared_short_string)?,
            message_id: input.optional(Reader::shared_short_string)?,
            timestamp: input.optional(Reader::u64)?,
            kind: input.optional(Reader::shared_short_string)?,
            user_id: input.optional(Reader::shared_short_string)?,
            app_id: input.optional(Reader::shared_short_string)?,
            cluster_id: input.optional(Reader::shared_short_string)?,
        };
        input.reader.finish()?;
        Ok(properties)
    }

    /// Writes flags and values. Short strings are cut to 255 bytes.
    pub fn encode(&self, out: &mut BytesMut) {
        let short_string = |value: &Bytes, out: &mut BytesMut| put_short_string(out, value);
        let octet = |value: &u8, out: &mut BytesMut| out.put_u8(*value);
        let mut output = FlagWriter::new(out);
        output.optional(&self.content_type, short_string);
        output.optional(&self.content_encoding, short_string);
        output.optional(&self.headers, Table::encode);
        output.optional(&self.delivery_mode, octet);
        output.optional(&self.priority, octet);
        output.optional(&self.correlation_id, short_string);
        output.optional(&self.reply_to, short_string);
        output.optional(&self.expiration, short_string);
        output.optional(&self.message_id, short_string);
        output.optional(&self.timestamp, |seconds, out| out.put_u64(*seconds));
        output.optional(&self.kind, short_string);
        output.optional(&self.user_id, short_string);
        output.optional(&self.app_id, short_string);
        output.optional(&self.cluster_id, short_string);
        output.finish();
    }
}

/// Reads the properties in wire order.
struct FlagReader<'a> {
    reader: Reader<'a>,
    /// The flags of the properties that are still to be read, the next one highest.
    flags: u16,
}

impl<'a> FlagReader<'a> {
    fn new(encoded: &'a Bytes) -> Result<Self, Exception> {
        let mut reader = Reader::new(encoded);
        let flags = reader.u16()?;
        // Properties reach consumers as they were sent, and a consumer would misread these flags.
        if flags & UNUSED_FLAGS != 0 {
            let text = format!("property flags {flags:#06x} name an unknown property");
            return Err(Exception::new(ReplyCode::SyntaxError, text));
        }
        Ok(Self { reader, flags })
    }

    fn optional<T>(
        &mut self,
        read: impl FnOnce(&mut Reader<'a>) -> Result<T, Exception>,
    ) -> Result<Option<T>, Exception> {
        let present = self.flags & FIRST_FLAG != 0;
        self.flags <<= 1;
        present.then(|| read(&mut self.reader)).transpose()
    }
}

/// Writes the properties in wire order, and then fills in their flags.
struct FlagWriter<'a> {
    out: &'a mut BytesMut,
    flags_at: usize,
    flags: u16,
    next_flag: u16,
}

impl<'a> FlagWriter<'a> {
    fn new(out: &'a mut BytesMut) -> Self {
        let flags_at = out.len();
        out.put_u16(0);
        Self { out, flags_at, flags: 0, next_flag: FIRST_FLAG }
    }

    fn optional<T>(&mut self, value: &Option<T>, write: impl FnOnce(&T, &mut BytesMut)) {
        if let Some(value) = value {
            self.flags |= self.next_flag;
            write(value, self.out);
        }
        self.next_flag >>= 1;
    }

    fn finish(self) {
        self.out[self.flags_at..][..2].copy_from_slice(&self.flags.to_be_bytes());
    }
}
