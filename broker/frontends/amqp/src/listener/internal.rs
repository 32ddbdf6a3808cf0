//! The internal port: AMQP connections of this broker's own links, over pipes within the process.
//! No socket leads to it, so it takes the caller's word for the user.

use std::net::Ipv4Addr;
use std::sync::Arc;

use bellwether_admission::WayIn;
use bellwether_cluster::auth::{LoginProof, Origin};
use bellwether_protocol::names::UserName;
use tokio::io::DuplexStream;
use tokio_util::sync::CancellationToken;

use super::handshake::Handshake;
use super::wire::Wire;
use super::{Gate, Opened, Port, Sessions};
use bellwether_frontends_common::login::Identity;

/// The capacity of a pipe in each direction.
const PIPE_BYTES: usize = 256 * 1024;

/// No client can log in with a mechanism of this name.
const MECHANISM: &str = "LINK";
/// The same, for a link that an administrator has imported.
const IMPORTED_MECHANISM: &str = "IMPORTED-LINK";

/// The login of a link whose creator had none.
const ANONYMOUS: &str = "link";

pub struct InternalPort(Arc<Port>);

impl InternalPort {
    pub fn new(gate: Gate, sessions: Arc<dyn Sessions>, shutdown: CancellationToken) -> Self {
        InternalPort(Arc::new(Port { gate, sessions, amqp10: None, shutdown }))
    }

    /// A connection that will be logged in as the stored user `owner`. `None` has full access.
    pub fn connect(&self, owner: Option<&str>, is_imported: bool) -> Result<DuplexStream, String> {
        let users = self.0.gate.catalog.users().map_err(|error| error.message)?;
        let name = UserName::new(owner.unwrap_or(ANONYMOUS)).map_err(|error| error.to_string())?;
        let missing = || format!("its owner {name} is no user; define the link again");
        let user = owner.map(|_| users.get(&name).cloned().ok_or_else(missing)).transpose()?;
        // Like a login by certificate, it does not depend on the password.
        let identity = Identity { name, user, proof: LoginProof::Certificate };
        let (near, far) = tokio::io::duplex(PIPE_BYTES);
        let mechanism = if is_imported { IMPORTED_MECHANISM } else { MECHANISM };
        tokio::spawn(serve(far, identity, mechanism, Arc::clone(&self.0)));
        Ok(near)
    }
}

impl Opened {
    pub(crate) fn way_in(&self) -> WayIn {
        match self.mechanism.as_str() {
            MECHANISM => WayIn::Link,
            IMPORTED_MECHANISM => WayIn::ImportedLink,
            _ => WayIn::ClientPort,
        }
    }
}

/// The link limits the handshake's time, and reports a failure in its status.
async fn serve(pipe: DuplexStream, identity: Identity, mechanism: &'static str, port: Arc<Port>) {
    let config = port.gate.config.borrow().clone();
    let mut wire = Wire::new(Box::new(pipe), config.limits.handshake_bytes_max);
    let origin = Origin::plain(Ipv4Addr::LOCALHOST.into());
    let handshake = Handshake { wire: &mut wire, port: &port, origin, config };
    match handshake.run_as(identity).await {
        Ok(opened) => {
            let opened = Opened { mechanism: mechanism.to_owned(), ..opened };
            Arc::clone(&port.sessions).serve(wire.into_socket(), opened).await;
        }
        Err(failure) => wire.close(failure).await,
    }
}
