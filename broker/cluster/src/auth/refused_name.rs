//! The user name of a failed login, as it may be logged.

/// `name` with everything after its first colon masked. People type `name:password` where only the
/// name belongs, and clients cannot refuse that, because a name may contain a colon.
pub fn loggable_name(name: &str) -> String {
    if bellwether_identity::contains_token(name) {
        return "(a token)".to_owned();
    }
    name.split_once(':').map_or_else(|| name.to_owned(), |(name, _)| format!("{name}:***"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_after_the_name_is_masked() {
        assert_eq!(loggable_name("alice:hunter2:more"), "alice:***");
        assert_eq!(loggable_name("alice"), "alice");
        assert_eq!(loggable_name("Bearer eyJhbGciOiJFZERTQSJ9.e30.c2ln"), "(a token)");
    }
}
