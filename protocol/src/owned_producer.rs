//! Producer name scoping. Brokers add the user to the producer name that is logged and sent to
//! peers, so that nobody can impersonate another user's producer and get its messages dropped as
//! duplicates.

use sha2::{Digest, Sha256};

use crate::ids::QueueId;
use crate::names::{NAME_BYTES_MAX, ProducerName, UserName};

impl ProducerName {
    /// The name under which queues track this producer of `user`. Distinct user and name pairs
    /// never collide. Producers of anonymous clients keep their names unchanged.
    ///
    /// ```text
    /// @<byte length of the user name>:<user>/<name>
    /// @sha256:<hex digest of the above>     if the above is too long for a name
    /// ```
    #[must_use]
    pub fn owned_by(&self, user: &UserName) -> ProducerName {
        let user = user.as_str();
        let whole = format!("@{}:{user}/{self}", user.len());
        let name = if whole.len() <= NAME_BYTES_MAX {
            whole
        } else {
            let digest = Sha256::digest(whole);
            format!(
                "{DIGESTED}{}",
                digest.iter().map(|byte| format!("{byte:02x}")).collect::<String>()
            )
        };
        ProducerName::new(name).expect("within the length limit, and built from two valid names")
    }
}

/// Prefix of a name that was hashed because it was too long.
const DIGESTED: &str = "@sha256:";
/// Prefix of the producer that publishes a queue's dead letters, followed by the queue id.
const DEAD_LETTERS: &str = "@dead/";
/// Prefix of the producer that moves messages out of a queue, followed by the queue id.
const MOVED: &str = "@moved/";
/// Prefix of the producer that sends the messages of a queue's steps, followed by the queue id.
const STEPS: &str = "@step/";

impl ProducerName {
    /// The producer name for `queue`'s dead letters. No client's producer name has this prefix.
    #[must_use]
    pub fn of_dead_letters(queue: QueueId) -> ProducerName {
        ProducerName::new(format!("{DEAD_LETTERS}{queue}"))
            .expect("short enough, without control characters")
    }

    /// Whether this is a dead-letter producer's name.
    #[must_use]
    pub fn is_of_dead_letters(&self) -> bool {
        self.as_str().starts_with(DEAD_LETTERS)
    }

    /// The producer name for messages moved out of `queue`.
    #[must_use]
    pub fn of_moved(queue: QueueId) -> ProducerName {
        ProducerName::new(format!("{MOVED}{queue}"))
            .expect("short enough, without control characters")
    }

    /// Whether this is the producer name for moved messages.
    #[must_use]
    pub fn is_of_moved(&self) -> bool {
        self.as_str().starts_with(MOVED)
    }

    /// The producer name for the messages that the steps of `queue`'s consumers publish.
    #[must_use]
    pub fn of_steps(queue: QueueId) -> ProducerName {
        ProducerName::new(format!("{STEPS}{queue}"))
            .expect("short enough, without control characters")
    }

    /// Whether this is the producer name for the messages of steps.
    #[must_use]
    pub fn is_of_steps(&self) -> bool {
        self.as_str().starts_with(STEPS)
    }

    /// Whether this is [`ProducerName::of_steps`] of `queue`.
    #[must_use]
    pub fn is_of_steps_in(&self, queue: QueueId) -> bool {
        self.is_of_steps() && *self == ProducerName::of_steps(queue)
    }

    /// Whether the producer is a queue, which sends dead letters, moved messages or those of steps.
    #[must_use]
    pub fn is_of_transfers(&self) -> bool {
        self.is_of_dead_letters() || self.is_of_moved() || self.is_of_steps()
    }
}

impl ProducerName {
    /// The owner prefix written by [`ProducerName::owned_by`], such as `@7:billing/`. Hashed names,
    /// and the producers of each kind of transfer, share one owner. Anonymous clients share the
    /// empty owner.
    #[must_use]
    pub fn owner(&self) -> &str {
        let name = self.as_str();
        if name.starts_with(DIGESTED) {
            return DIGESTED;
        }
        if self.is_of_dead_letters() {
            return DEAD_LETTERS;
        }
        if self.is_of_moved() {
            return MOVED;
        }
        if self.is_of_steps() {
            return STEPS;
        }
        owner_of(name).unwrap_or("")
    }
}

fn owner_of(name: &str) -> Option<&str> {
    let (length, rest) = name.strip_prefix('@')?.split_once(':')?;
    let user = length.parse::<usize>().ok()?;
    let end = user.checked_add(1)?;
    // A user name may contain slashes, so use its length to find the end.
    rest.get(..end)?.ends_with('/').then(|| &name[..name.len() - rest.len() + end])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn owned(user: &str, name: &str) -> ProducerName {
        ProducerName::new(name).unwrap().owned_by(&UserName::new(user).unwrap())
    }

    #[test]
    fn an_owned_name_is_prefixed_with_the_user() {
        assert_eq!(owned("billing", "p-1").as_str(), "@7:billing/p-1");
    }

    #[test]
    fn the_owner_is_parsed_only_from_a_well_formed_prefix() {
        assert_eq!(owned("billing", "p/1").owner(), "@7:billing/");
        assert_eq!(owned("a/b:", "p").owner(), "@4:a/b:/");
        assert_eq!(owned("münze", "p").owner(), "@6:münze/");
        assert_eq!(owned("u", &"p".repeat(251)).owner(), "@sha256:");
        for bare in
            ["p-1", "@", "@7", "@7:", "@7:billing", "@x:y/z", "@1:ü/", "@99999999999999999999:a/b"]
        {
            assert_eq!(ProducerName::new(bare).unwrap().owner(), "", "{bare}");
        }
    }

    #[test]
    fn dead_letters_have_an_owner_of_their_own() {
        let name = ProducerName::of_dead_letters(QueueId(uuid::Uuid::from_u128(7)));
        assert_eq!(name.as_str(), "@dead/00000000-0000-0000-0000-000000000007");
        assert_eq!(name.owner(), "@dead/");
        assert!(name.is_of_dead_letters() && !owned("dead", "p").is_of_dead_letters());
        let moved = ProducerName::of_moved(QueueId(uuid::Uuid::from_u128(7)));
        assert_eq!((moved.owner(), moved.is_of_dead_letters()), ("@moved/", false));
    }

    #[test]
    fn the_longest_names_stay_within_the_limit_and_distinct() {
        let (long, other) = ("u".repeat(255), format!("{}v", "u".repeat(254)));
        assert_ne!(owned(&long, &long), owned(&other, &long));
        assert_ne!(owned(&long, &long), owned(&long, &other));
        // 5 bytes of prefix and 250 of name are the longest form that is not hashed.
        assert_eq!(owned("u", &"p".repeat(250)).as_str().len(), 255);
        assert!(owned("u", &"p".repeat(251)).as_str().starts_with("@sha256:"));
    }

    proptest! {
        #[test]
        fn distinct_users_and_names_never_collide(
            one in ("[ab/:@1]{1,4}", "[ab/:@1]{1,4}"),
            two in ("[ab/:@1]{1,4}", "[ab/:@1]{1,4}"),
        ) {
            let same = owned(&one.0, &one.1) == owned(&two.0, &two.1);
            prop_assert_eq!(same, one == two);
            let same = owned(&one.0, &one.1).owner() == owned(&two.0, &two.1).owner();
            prop_assert_eq!(same, one.0 == two.0);
        }
    }
}
