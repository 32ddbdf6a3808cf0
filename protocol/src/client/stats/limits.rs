//! The use of the limits of virtual hosts and users.

record! {
    /// One limit of a virtual host or a user.
    LimitUse {
        /// Whether `name` is a user's, and not a virtual host's.
        is_of_user: bool,
        /// The virtual host or the user.
        name: String,
        /// One of the names in [`crate::client::limit`].
        limit: String,
        /// The limit's value.
        max: u64,
        /// What counts against it on the brokers that answered.
        used: u64,
    }
    with_defaults {}
    added {
        /// Set for an operator policy's cap that makes this queue of the virtual host refuse
        /// publishes. `limit` is then the policy's key.
        queue: Option<String>,
    }
}

impl LimitUse {
    /// `user`, `vhost` or `queue`.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        if self.queue.is_some() {
            "queue"
        } else if self.is_of_user {
            "user"
        } else {
            "vhost"
        }
    }
}
