//! User-chosen names. Each is validated once on input, after which its type guarantees validity.

use std::fmt;
use std::sync::Arc;

/// Longest name, in bytes of UTF-8, as in AMQP 0-9-1.
pub const NAME_BYTES_MAX: usize = 255;

/// The exchange to which brokers publish their events.
pub const EVENT_EXCHANGE: &str = "amq.rabbitmq.event";

/// What stands for a control character in the printable form of a routing key.
pub(crate) const CONTROL_STAND_IN: char = '?';

/// Why a name is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidName {
    /// The name is empty. Only the default exchange's name and routing keys may be.
    #[error("a {what} may not be empty; give it 1 to {NAME_BYTES_MAX} bytes of UTF-8")]
    Empty {
        /// The kind of name.
        what: &'static str,
    },
    /// Longer than [`NAME_BYTES_MAX`].
    #[error("a {what} of {bytes} bytes is too long; {NAME_BYTES_MAX} bytes of UTF-8 are allowed")]
    TooLong {
        /// The kind of name.
        what: &'static str,
        /// The name's length.
        bytes: usize,
    },
    /// The name contains control characters, which could falsify logs and tables.
    #[error("a {what} may not contain control characters; {name:?} does")]
    ControlCharacter {
        /// The kind of name.
        what: &'static str,
        /// The name as it was given.
        name: String,
    },
}

fn check(what: &'static str, name: &str, may_be_empty: bool) -> Result<(), InvalidName> {
    if name.is_empty() && !may_be_empty {
        return Err(InvalidName::Empty { what });
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(InvalidName::TooLong { what, bytes: name.len() });
    }
    if !is_printable(name) {
        return Err(InvalidName::ControlCharacter { what, name: name.to_owned() });
    }
    Ok(())
}

#[inline]
fn is_printable(name: &str) -> bool {
    // Hot path: names are checked for every frame and record. A fold without an early exit can be
    // vectorized.
    let is_printable_ascii = name.bytes().fold(true, |all, byte| all & matches!(byte, b' '..=b'~'));
    is_printable_ascii || !name.chars().any(char::is_control)
}

fn first_name_bytes(text: &str) -> &str {
    let mut end = text.len().min(NAME_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $what:literal, may_be_empty: $empty:literal) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Deserialize)]
        #[serde(try_from = "String")]
        pub struct $name(Arc<str>);

        impl $name {
            /// Validates and wraps `name`.
            ///
            /// # Errors
            /// [`InvalidName`] says what is wrong and what is allowed.
            pub fn new(name: impl AsRef<str>) -> Result<Self, InvalidName> {
                check($what, name.as_ref(), $empty)?;
                Ok(Self(Arc::from(name.as_ref())))
            }

            /// The name as text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl TryFrom<&str> for $name {
            type Error = InvalidName;
            fn try_from(name: &str) -> Result<Self, InvalidName> {
                Self::new(name)
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidName;
            fn try_from(name: String) -> Result<Self, InvalidName> {
                Self::new(name)
            }
        }

        impl std::str::FromStr for $name {
            type Err = InvalidName;
            fn from_str(name: &str) -> Result<Self, InvalidName> {
                Self::new(name)
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&*self.0, f)
            }
        }
    };
}

name!(
    /// A namespace for queues and exchanges. The default is `/`.
    VirtualHost, "virtual host name", may_be_empty: false
);
name!(
    /// A queue's name, unique in its virtual host.
    QueueName, "queue name", may_be_empty: false
);
name!(
    /// An exchange's name, unique in its virtual host. The empty name is the default exchange,
    /// to which every queue is bound by its own name.
    ExchangeName, "exchange name", may_be_empty: true
);
name!(
    /// The key that an exchange routes by.
    RoutingKey, "routing key", may_be_empty: true
);
name!(
    /// An idempotent producer's name. With a sequence number, it lets queues deduplicate retries.
    ProducerName, "producer name", may_be_empty: false
);
name!(
    /// A policy's name, unique in its virtual host.
    PolicyName, "policy name", may_be_empty: false
);
name!(
    /// A cursor's name, unique in its stream.
    CursorName, "cursor name", may_be_empty: false
);
name!(
    /// The name of a shovel, an upstream or an upstream set.
    ParameterName, "parameter name", may_be_empty: false
);
name!(
    /// A login name.
    UserName, "user name", may_be_empty: false
);

impl Default for VirtualHost {
    fn default() -> Self {
        Self(Arc::from("/"))
    }
}

impl Default for ExchangeName {
    fn default() -> Self {
        Self(Arc::from(""))
    }
}

impl RoutingKey {
    /// The key of an MQTT topic or filter of any length, for a broker's bindings and permissions.
    /// Only its [`RoutingKey::shortened`] form may be sent or stored as a routing key.
    #[doc(hidden)]
    pub fn for_matching(key: &str) -> Result<RoutingKey, InvalidName> {
        let mut rest = key;
        while !rest.is_empty() {
            let part = first_name_bytes(rest);
            RoutingKey::check(part)?;
            rest = &rest[part.len()..];
        }
        Ok(RoutingKey(Arc::from(key)))
    }

    /// A publisher's key that may have control characters, for routing. Only its
    /// [`RoutingKey::printable`] form may be sent or stored as a routing key.
    #[doc(hidden)]
    pub fn as_sent(key: &str) -> Result<RoutingKey, InvalidName> {
        if key.len() > NAME_BYTES_MAX {
            return Err(InvalidName::TooLong { what: "routing key", bytes: key.len() });
        }
        Ok(RoutingKey(Arc::from(key)))
    }

    /// Whether the key has no control character.
    #[doc(hidden)]
    #[must_use]
    pub fn is_printable(&self) -> bool {
        is_printable(&self.0)
    }

    /// The key with `?` for each control character.
    #[doc(hidden)]
    #[must_use]
    pub fn printable(&self) -> RoutingKey {
        if self.is_printable() {
            return self.clone();
        }
        let shown = |letter: char| if letter.is_control() { CONTROL_STAND_IN } else { letter };
        RoutingKey(self.0.chars().map(shown).collect::<String>().into())
    }

    /// The characters that fit in [`NAME_BYTES_MAX`] bytes.
    #[doc(hidden)]
    #[must_use]
    pub fn shortened(&self) -> RoutingKey {
        RoutingKey(Arc::from(first_name_bytes(&self.0)))
    }

    /// Validates a routing key without allocating one.
    pub(crate) fn check(key: &str) -> Result<(), InvalidName> {
        check("routing key", key, true)
    }
}

impl ExchangeName {
    /// Whether this is the default exchange.
    #[must_use]
    pub fn is_default(&self) -> bool {
        self.0.is_empty()
    }
}
