//! `stored-permissions`: a directory user who logs in as a stored user without a password. The
//! directory decides how long the login lasts, and the stored record decides its name and rights.

use std::net::IpAddr;
use std::sync::Arc;

use bellwether_protocol::names::UserName;

use crate::users::{User, Users};

const ENDED: &str = "the stored user was deleted, got a password or was limited to loopback";

impl Users {
    /// Whether the cluster checks the password for `name`, which then never reaches the directory.
    #[must_use]
    pub fn has_password(&self, name: &UserName) -> bool {
        self.get(name).is_some_and(|user| user.has_password())
    }

    /// The stored user for a directory user who `typed` its name. Only the case of ASCII letters may
    /// differ from the `verified` name, because directories disagree about the other letters.
    pub fn for_directory_user(&self, typed: &str, verified: &UserName) -> Option<&Arc<User>> {
        let is_spelling = |name: &&UserName| name.as_str().eq_ignore_ascii_case(verified.as_str());
        let without_password = |name: &UserName| self.get(name).filter(|user| !user.has_password());
        let typed = UserName::new(typed).ok();
        let exact = typed.iter().chain([verified]).filter(is_spelling).find_map(without_password);
        // Otherwise a user could escape its stored rights by typing its name in another case.
        exact.or_else(|| {
            self.names_after(None).iter().filter(is_spelling).find_map(without_password)
        })
    }

    /// Applies the stored users to a login through a provider, or says why it has ended.
    pub fn apply_to_outside_login(
        &self,
        user: &Arc<User>,
        address: Option<IpAddr>,
    ) -> Result<Arc<User>, String> {
        let linked = user.outside_login().and_then(|login| Some((login, login.stored.as_ref()?)));
        let Some((login, before)) = linked else {
            user.check_distinct_from(self)?;
            return Ok(Arc::clone(user));
        };
        let now = self.for_login(&user.name, address).filter(|now| !now.has_password());
        let now = now.ok_or(ENDED)?;
        if Arc::ptr_eq(now, before) {
            return Ok(Arc::clone(user));
        }
        let mut login = login.updated(login.identity.clone());
        login.stored = Some(Arc::clone(now));
        Ok(Arc::new(User::with_outside(user.name.clone(), login)))
    }
}
