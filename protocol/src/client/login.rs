//! Authentication and authorization types: login mechanisms, users, tags and permissions.

use std::fmt;

use bytes::{Bytes, BytesMut};

use super::{ClientFrame, Hello};
use crate::frame::{FrameError, Problem};
use crate::names::{UserName, VirtualHost};
use crate::scram::Credentials;
use crate::wire::Field::Plain;
use crate::wire::{Emit, Items, Reader, Wire, put_array, wire_enum, wire_struct};

/// The mechanism that sends the password itself. Requires TLS.
pub const PLAIN: &str = "PLAIN";
/// The mechanism that identifies the client by its certificate. Requires TLS.
pub const EXTERNAL: &str = "EXTERNAL";

/// The login mechanism and initial response in a client's [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoginStart {
    /// [`crate::scram::MECHANISM`], [`PLAIN`] or [`EXTERNAL`].
    pub mechanism: String,
    /// The mechanism's first message.
    pub initial_response: LoginData,
}

/// A login mechanism's message. Redacted in `Debug` output because it may contain a password.
#[derive(Clone, PartialEq, Eq)]
pub struct LoginData(pub Bytes);

impl fmt::Debug for LoginData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LoginData({} bytes, not shown)", self.0.len())
    }
}

impl From<String> for LoginData {
    fn from(text: String) -> LoginData {
        LoginData(Bytes::from(text))
    }
}

/// A role granted to a user in addition to its permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum UserTag {
    /// May manage brokers and users.
    Administrator,
    /// May inspect the cluster.
    Monitoring,
}

impl UserTag {
    /// Every tag.
    pub const ALL: [UserTag; 2] = [UserTag::Administrator, UserTag::Monitoring];

    /// The user-facing name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            UserTag::Administrator => "administrator",
            UserTag::Monitoring => "monitoring",
        }
    }
}

/// A user's permissions in one virtual host, as regular expressions that must match the whole name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Permissions {
    /// Queues and exchanges that may be declared and deleted.
    pub configure: String,
    /// Exchanges that may be published to, queues that may be bound or published to by name.
    pub write: String,
    /// Queues that may be consumed and purged, exchanges that may be bound to.
    pub read: String,
}

/// A user, without credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserSummary {
    /// The name.
    pub user: UserName,
    /// The tags, sorted.
    pub tags: Vec<UserTag>,
    /// The permissions, sorted by virtual host.
    pub permissions: Vec<(VirtualHost, Permissions)>,
}

wire_struct!(Permissions { configure, write, read });
wire_struct!(UserSummary { user, tags, permissions });

wire_enum!(UserTag "user tag" { Administrator = 1, Monitoring = 2 });

impl Wire for LoginData {
    fn put(&self, out: &mut BytesMut) {
        self.0.put(out);
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        Bytes::take(reader).map(LoginData)
    }
}

/// `[salt, iterations, stored key, server key]`
impl Wire for Credentials {
    fn put(&self, out: &mut BytesMut) {
        put_array(out, 4);
        Bytes::copy_from_slice(&self.salt).put(out);
        self.iterations.put(out);
        Bytes::copy_from_slice(&self.stored_key).put(out);
        Bytes::copy_from_slice(&self.server_key).put(out);
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let mut items = Items::begin(reader)?;
        let salt: Bytes = items.next("Credentials.salt")?;
        let credentials = Credentials {
            salt: salt.to_vec(),
            iterations: items.next("Credentials.iterations")?,
            stored_key: items.next_with("Credentials.stored_key", take_key)?,
            server_key: items.next_with("Credentials.server_key", take_key)?,
        };
        items.end()?;
        Ok(credentials)
    }
}

fn take_key(reader: &mut Reader) -> Result<[u8; 32], FrameError> {
    let bytes = Bytes::take(reader)?;
    <[u8; 32]>::try_from(&bytes[..]).map_err(|_| {
        Problem::Limit { what: "bytes of a key", value: bytes.len() as u64, max: 32 }.into()
    })
}

/// The last two fields are written only for a login. Without them the frame is identical to that of
/// a client without login support.
pub(super) fn put_hello(emit: Emit<'_>, [kind]: [u8; 1], hello: &Hello) {
    let Hello { version_min, version_max, client_name, heartbeat_ms, virtual_host, login } = hello;
    let always: [&dyn Wire; 5] =
        [version_min, version_max, client_name, heartbeat_ms, virtual_host];
    let mut fields = Vec::from(always.map(Plain));
    if let Some(login) = login {
        fields.extend([Plain(&login.mechanism), Plain(&login.initial_response)]);
    }
    emit(kind, &fields);
}

pub(super) fn take_hello(items: &mut Items<'_>) -> Result<ClientFrame, FrameError> {
    let mut hello = Hello {
        version_min: items.next("Hello.version_min")?,
        version_max: items.next("Hello.version_max")?,
        client_name: items.next("Hello.client_name")?,
        heartbeat_ms: items.next("Hello.heartbeat_ms")?,
        virtual_host: items.next("Hello.virtual_host")?,
        login: None,
    };
    let mechanism: Option<String> = items.next_or_default("Hello.mechanism")?;
    if let Some(mechanism) = mechanism {
        let initial_response: Option<LoginData> =
            items.next_or_default("Hello.initial_response")?;
        let initial_response = initial_response.unwrap_or(LoginData(Bytes::new()));
        hello.login = Some(LoginStart { mechanism, initial_response });
    }
    Ok(ClientFrame::Hello(hello))
}
