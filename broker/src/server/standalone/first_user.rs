//! The first user of a standalone broker. It enters the tree together with its permissions, before
//! the coordinator starts.

use bellwether_coordinator::coordinator::{Path, Version};
use bellwether_coordinator::embedded::Documents;
use bellwether_coordinator::paths;
use bellwether_coordinator::records::VirtualHostRecord;
use bellwether_coordinator::users::UserRecord;
use bellwether_protocol::client::{Grant, Permissions, UserTag};
use bellwether_protocol::names::{UserName, VirtualHost};
use bellwether_protocol::scram::{Credentials, Password};
use bytes::Bytes;
use tracing::info;

/// An administrator with all permissions in one virtual host.
pub struct FirstUser {
    pub name: UserName,
    pub password: Password,
    pub virtual_host: VirtualHost,
}

impl FirstUser {
    /// Adds the user and its virtual host, unless any user exists.
    pub(super) fn add_to(self, documents: &mut Documents) {
        let (FirstUser { name, password, virtual_host }, users) = (self, paths::users());
        if documents.keys().any(|path| *path != users && path.is_within(&users)) {
            info!("default-user is not applied, because this broker already has users");
            return;
        }
        let any = || ".*".to_owned();
        let all = Permissions { configure: any(), write: any(), read: any() };
        let record = UserRecord {
            secret: Credentials::derive(&password, rand::random()).into(),
            tags: vec![UserTag::Administrator.name().to_owned()],
            grants: [(virtual_host.clone(), Grant::new(virtual_host.clone(), all))].into(),
            ..UserRecord::default()
        };
        create(documents, paths::user(&name), record.to_bytes());
        let host = VirtualHostRecord::default().to_bytes();
        create(documents, paths::virtual_host(&virtual_host), host);
        info!(user = %name, %virtual_host, "creating the first user");
    }
}

/// Creates a document and its parents where missing. The root is never stored.
pub(super) fn create(documents: &mut Documents, path: Path, bytes: Bytes) {
    if let Some(parent) = path.parent() {
        create(documents, parent, Bytes::new());
        documents.entry(path).or_insert((Version(0), bytes));
    }
}
