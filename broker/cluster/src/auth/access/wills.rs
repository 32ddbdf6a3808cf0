//! The rights for an MQTT will whose client's login has ended.

use std::sync::Arc;

use super::Rights;
use crate::auth::Users;

impl Rights {
    /// The rights that remain after the login has ended for `reason`. An expiry or a new password
    /// revokes none. A user that was deleted, or that the directory refuses, has none left.
    pub fn after_logout(&self, users: &Users, reason: &str) -> Option<Rights> {
        let before = self.user.as_ref()?;
        if before.outside_login().is_some_and(|login| reason != login.expiry_reason()) {
            return None;
        }
        let user = match before.outside() {
            Some(_) => before,
            None => users.get(&before.name)?,
        };
        Some(Rights { user: Some(Arc::clone(user)), ..self.clone() })
    }
}
