//! What a user may see of the statistics, which span all virtual hosts.

use bellwether_protocol::client::UserTag;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::names::{UserName, VirtualHost};

use super::Rights;

impl Rights {
    /// The same user's rights in `host`, or `None` if it has no access there.
    #[must_use]
    pub fn in_host(&self, host: &VirtualHost) -> Option<Rights> {
        let has_access = self.user.as_ref().is_none_or(|user| user.may_access_vhost(host));
        has_access.then(|| Rights {
            user: self.user.clone(),
            host: host.clone(),
            client_id: None,
            catalog: None,
            questions: None,
        })
    }

    /// Whether the user may see the brokers and every user's connections.
    #[must_use]
    pub fn sees_cluster(&self) -> bool {
        self.user.as_ref().is_none_or(|user| user.sees_everything())
    }

    /// Whether the user may see the connections of `owner`.
    #[must_use]
    pub fn sees_connections_of(&self, owner: Option<&UserName>) -> bool {
        self.sees_cluster() || owner == self.user_name()
    }

    /// Checks that the user may close a connection of `owner`.
    ///
    /// # Errors
    /// `AccessRefused`, naming the missing tag.
    pub fn may_close_connection_of(&self, owner: Option<&UserName>) -> Result<(), ErrorBody> {
        if owner == self.user_name() {
            return Ok(());
        }
        self.require_tag(&[UserTag::Administrator], "close the connections of other users")
    }
}
