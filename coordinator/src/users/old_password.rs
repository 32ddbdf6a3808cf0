//! Password rotation: the rules by which a user keeps its previous password for a while.
//!
//! *Invariant:* the SCRAM keys of both passwords share one salt, because a challenge names one salt
//! before the client has shown which password it has.

use bellwether_protocol::client::AccountUpdate;
use bellwether_protocol::scram::Credentials;
use bellwether_protocol::secret::{OldPassword, Secret};

use super::{UserChange, UserError, UserRecord};

impl UserChange {
    /// The change that a client's `update` means at `now_ms`.
    ///
    /// # Errors
    /// The update keeps the old password, and is not a mere change of the password.
    pub fn of_update(mut update: AccountUpdate, now_ms: u64) -> Result<UserChange, UserError> {
        let Some(keep_ms) = update.keep_old_ms.take() else {
            update.old_password.take_if(|old| !old.is_valid_at(now_ms));
            return Ok(UserChange::Put(update));
        };
        let keys = update.secret.take().and_then(|secret| secret.scram);
        update.must_exist = false;
        let changes_nothing_else = update == AccountUpdate::new(update.user.clone());
        let Some(keys) = keys.filter(|_| changes_nothing_else) else {
            let text = "an update that keeps the old password must set SCRAM keys and nothing else";
            return Err(UserError::Invalid(text.to_owned()));
        };
        Ok(UserChange::RotatePassword { keys, until_ms: now_ms.saturating_add(keep_ms) })
    }
}

/// Refuses new keys that could not be checked together with the user's current ones.
pub(super) fn check_salt(record: &UserRecord, keys: &Credentials) -> Result<(), UserError> {
    if record.secret.scram.as_ref().is_none_or(|current| current.shares_salt_with(keys)) {
        return Ok(());
    }
    let text = "the new password lacks the salt of the current one, which may have just been \
                changed; try again";
    Err(UserError::Invalid(text.to_owned()))
}

/// Refuses an old password from a backup that no rotation could have left.
pub(super) fn check_restored(update: &AccountUpdate) -> Result<(), UserError> {
    let Some(old) = &update.old_password else { return Ok(()) };
    let current = update.secret.as_ref().filter(|secret| secret.hash.is_none());
    let current = current.and_then(|secret| secret.scram.as_ref());
    let fits = |keys| old.secret.scram.as_ref().is_none_or(|old| old.shares_salt_with(keys));
    if current.is_some_and(fits) {
        return Ok(());
    }
    let text = "an old password needs a current one with SCRAM keys of the same salt";
    Err(UserError::Invalid(text.to_owned()))
}

pub(super) fn rotate(record: &mut UserRecord, keys: &Credentials, until_ms: u64) {
    // A retry must not replace the old password with the new one.
    if record.secret.scram.as_ref() == Some(keys) {
        if let Some(old) = &mut record.old_password {
            old.until_ms = until_ms;
        }
        return;
    }
    let replaced = std::mem::replace(&mut record.secret, keys.clone().into());
    let had_password = replaced != Secret::default();
    record.old_password = had_password.then(|| OldPassword::new(replaced, until_ms));
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::names::UserName;
    use bellwether_protocol::scram::Password;

    use super::*;
    use crate::coordinator::Write;

    fn keys(password: &str, salt: u8) -> Credentials {
        let salted = Password::new(password).unwrap().salted(&[salt; 16], 4096).unwrap();
        Credentials::of(&salted, vec![salt; 16], 4096)
    }

    fn ann() -> UserName {
        UserName::new("ann").unwrap()
    }

    /// A user whose password went from `one` to `two`, with `one` valid before 100.
    fn rotated() -> UserRecord {
        let mut record = UserRecord { secret: keys("one", 1).into(), ..UserRecord::default() };
        rotate(&mut record, &keys("two", 1), 100);
        record
    }

    fn old_after(change: &UserChange) -> Option<OldPassword> {
        change.applied_to(rotated()).old_password
    }

    fn old(password: &str, until_ms: u64) -> Option<OldPassword> {
        Some(OldPassword::new(keys(password, 1).into(), until_ms))
    }

    #[test]
    fn a_repeated_rotation_moves_the_end_and_a_further_one_replaces_the_old_password() {
        let to = |password| UserChange::RotatePassword { keys: keys(password, 1), until_ms: 200 };
        assert_eq!(rotated().old_password, old("one", 100));
        assert_eq!(old_after(&to("two")), old("one", 200));
        assert_eq!(old_after(&to("three")), old("two", 200));
        assert!(check_salt(&rotated(), &keys("three", 2)).is_err());
    }

    #[test]
    fn the_old_password_ends_at_its_time_or_with_any_other_change_of_the_password() {
        assert_eq!(old_after(&UserChange::ExpireOldPassword { now_ms: 99 }), old("one", 100));
        assert_eq!(old_after(&UserChange::ExpireOldPassword { now_ms: 100 }), None);
        assert_eq!(old_after(&UserChange::SetPassword(keys("two", 2))), None);
        let mut update = AccountUpdate::new(ann());
        update.secret = Some(keys("two", 1).into());
        assert_eq!(old_after(&UserChange::Put(update.clone())), old("one", 100));
        update.secret = Some(Secret::default());
        assert_eq!(old_after(&UserChange::Put(update)), None);
    }

    #[test]
    fn a_restore_brings_back_an_old_password_only_before_its_end() {
        let mut update = AccountUpdate::new(ann());
        update.secret = Some(keys("two", 1).into());
        update.old_password = old("one", 100);
        for (now_ms, expected) in [(99, old("one", 100)), (100, None)] {
            let change = UserChange::of_update(update.clone(), now_ms).unwrap();
            let Ok(Some(Write::Create { bytes, .. })) = change.step(&ann(), None) else {
                panic!("the user is not created")
            };
            assert_eq!(UserRecord::parse(&bytes).unwrap().old_password, expected);
        }
        update.secret = Some(keys("two", 2).into());
        assert!(UserChange::Put(update).check().is_err());
    }
}
