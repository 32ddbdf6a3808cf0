//! The `/users/<name>` and `/login` documents. They hold salted keys and hashes, never a password.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bellwether_protocol::client::{Account, Grant, TopicPermission, UserTag, tag};
use bellwether_protocol::names::{ExchangeName, UserName, VirtualHost};
use bellwether_protocol::secret::{OldPassword, Secret};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::json::{UserJson, key};
use crate::records::{RecordError, UnknownEntryFields, UnknownFields};

/// `/users/<name>`
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserRecord {
    pub secret: Secret,
    /// The password before `user passwd --keep-old`. Brokers remove it once it has expired.
    pub old_password: Option<OldPassword>,
    pub tags: Vec<String>,
    /// Whether the user may log in only from the broker's own machine.
    pub loopback_only: bool,
    /// Permissions per virtual host. The user has none in unlisted hosts.
    pub grants: BTreeMap<VirtualHost, Grant>,
    pub topics: BTreeMap<(VirtualHost, ExchangeName), TopicPermission>,
    /// The limits on connections and channels, by RabbitMQ's names.
    pub limits: BTreeMap<String, u64>,
    /// Unknown fields inside individual permissions.
    pub entry_fields: UnknownEntryFields<Grant>,
    pub unknown: UnknownFields,
}

/// `/login`: data that all brokers share so that logins look the same on each.
#[derive(Clone, PartialEq, Eq)]
pub struct LoginRecord {
    /// The seed of the decoy salts for users that do not exist.
    pub decoys: [u8; 32],
    pub unknown: UnknownFields,
}

#[derive(Serialize, Deserialize)]
struct LoginJson {
    decoys: String,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl UserRecord {
    /// Serializes the record for the coordinator.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        to_bytes(&UserJson::from(self))
    }

    /// Parses the output of [`Self::to_bytes`] from any version.
    ///
    /// # Errors
    /// [`RecordError`] if it cannot be parsed. Such a user must be denied access, because the
    /// unreadable part may be a revocation.
    pub fn parse(bytes: &[u8]) -> Result<UserRecord, RecordError> {
        let json = serde_json::from_slice::<UserJson>(bytes).map_err(|error| error.to_string());
        json.and_then(UserRecord::try_from).map_err(|reason| RecordError { what: "user", reason })
    }

    /// Whether the user has anything that release 0.1.0 cannot represent.
    #[must_use]
    pub fn is_extended(&self) -> bool {
        let is_new = |name: &String| UserTag::ALL.iter().all(|tag| tag.name() != name);
        self.secret.scram.is_none()
            || self.secret.hash.is_some()
            || self.loopback_only
            || !self.topics.is_empty()
            || self.tags.iter().any(is_new)
            || self.grants.values().any(|grant| grant.rabbitmq.is_some())
    }

    #[must_use]
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| own == tag)
    }

    #[must_use]
    pub fn is_administrator(&self) -> bool {
        self.has_tag(tag::ADMINISTRATOR)
    }

    /// The user as clients see it, with the password verifiers if `secret` is set.
    #[must_use]
    pub fn account(&self, name: &UserName, secret: bool) -> Account {
        let mut account = Account::new(name.clone());
        account.tags.clone_from(&self.tags);
        account.loopback_only = self.loopback_only;
        account.grants = self.grants.values().cloned().collect();
        account.topics = self.topics.values().cloned().collect();
        account.limits = self.limits.clone().into_iter().collect();
        account.has_password = self.secret != Secret::default();
        account.secret = secret.then(|| self.secret.clone());
        account.old_password = self.old_password.clone().filter(|_| secret);
        account.old_password_until_ms = self.old_password.as_ref().map(|old| old.until_ms);
        account
    }
}

impl From<Account> for UserRecord {
    fn from(account: Account) -> UserRecord {
        let grants = account.grants.into_iter().map(|grant| (grant.virtual_host.clone(), grant));
        UserRecord {
            secret: account.secret.unwrap_or_default(),
            old_password: account.old_password,
            tags: account.tags,
            loopback_only: account.loopback_only,
            grants: grants.collect(),
            topics: account.topics.into_iter().map(|topic| (topic.key(), topic)).collect(),
            limits: account.limits.into_iter().collect(),
            ..UserRecord::default()
        }
    }
}

impl LoginRecord {
    /// Serializes the record for the coordinator.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        to_bytes(&LoginJson { decoys: STANDARD.encode(self.decoys), unknown: self.unknown.clone() })
    }

    /// Parses the output of [`Self::to_bytes`] from any version.
    ///
    /// # Errors
    /// [`RecordError`] if it cannot be parsed.
    pub fn parse(bytes: &[u8]) -> Result<LoginRecord, RecordError> {
        let read = |bytes| {
            let json: LoginJson =
                serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
            Ok(LoginRecord { decoys: key("decoys", &json.decoys)?, unknown: json.unknown })
        };
        read(bytes).map_err(|reason: String| RecordError { what: "login record", reason })
    }
}

fn to_bytes(json: &impl Serialize) -> Bytes {
    // Cannot fail: records hold only string-keyed maps, numbers and strings, and the output is in
    // memory.
    Bytes::from(serde_json::to_vec(json).expect("a record is always valid JSON"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bellwether_protocol::client::Permissions;
    use bellwether_protocol::scram::{Credentials, Password};
    use bellwether_protocol::secret::{HashAlgorithm, PasswordHash};

    fn grant(host: VirtualHost, permissions: Permissions) -> (VirtualHost, Grant) {
        (host.clone(), Grant::new(host, permissions))
    }

    fn record() -> UserRecord {
        let salted = Password::new("pencil").unwrap().salted(b"0123456789abcdef", 4096).unwrap();
        let all = Permissions { configure: String::new(), write: "a".into(), read: ".*".into() };
        UserRecord {
            secret: Credentials::of(&salted, b"0123456789abcdef".to_vec(), 4096).into(),
            tags: vec![tag::ADMINISTRATOR.to_owned()],
            grants: [grant(VirtualHost::default(), all)].into(),
            ..UserRecord::default()
        }
    }

    #[test]
    fn fields_of_a_later_version_survive_in_permissions_that_stay() {
        let mut json: serde_json::Value = serde_json::from_slice(&record().to_bytes()).unwrap();
        json["permissions"]["/"]["topic"] = "eu.*".into();
        let mut user = UserRecord::parse(json.to_string().as_bytes()).unwrap();
        let other = Permissions { configure: "x".into(), write: "x".into(), read: "x".into() };
        user.grants.extend([grant(VirtualHost::new("other").unwrap(), other.clone())]);
        let again: serde_json::Value = serde_json::from_slice(&user.to_bytes()).unwrap();
        assert_eq!(again["permissions"]["/"], json["permissions"]["/"]);
        assert_eq!(again["permissions"]["other"].get("topic"), None);
        // Replacing a grant drops its unknown fields.
        user.grants.extend([grant(VirtualHost::default(), other)]);
        let again: serde_json::Value = serde_json::from_slice(&user.to_bytes()).unwrap();
        assert_eq!(again["permissions"]["/"].get("topic"), None);
    }

    #[test]
    fn a_user_is_written_without_its_password_and_read_back() {
        let bytes = record().to_bytes();
        assert_eq!(UserRecord::parse(&bytes), Ok(record()));
        let text = String::from_utf8(bytes.to_vec()).unwrap();
        assert!(!text.contains("pencil"), "{text}");
        assert!(
            text.contains(r#""tags":["administrator"],"permissions":{"/":{"configure":"""#),
            "{text}"
        );
    }

    #[test]
    fn fields_of_a_later_version_survive() {
        let text = String::from_utf8(record().to_bytes().to_vec()).unwrap();
        let later = text.replacen('{', r#"{"expires":7,"#, 1);
        let read = UserRecord::parse(later.as_bytes()).unwrap();
        assert!(String::from_utf8(read.to_bytes().to_vec()).unwrap().contains(r#""expires":7"#));
    }

    #[test]
    fn an_invalid_user_record_is_refused() {
        let text = String::from_utf8(record().to_bytes().to_vec()).unwrap();
        for (from, to) in [
            ("SCRAM-SHA-256", "MD5"),
            ("\"iterations\":4096", "\"iterations\":1"),
            ("administrator", "root"),
            ("\"stored_key\":\"", "\"stored_key\":\"AA"),
            ("\"salt\":\"", "\"salt\":\"*"),
        ] {
            let wrong = text.replacen(from, to, 1);
            assert!(UserRecord::parse(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }

    /// Release 0.1.0 denies access to a user with any other mechanism.
    #[test]
    fn only_a_user_that_the_first_release_understands_fully_has_its_mechanism() {
        let changes: [fn(&mut UserRecord); 5] = [
            |user| user.loopback_only = true,
            |user| user.tags.push(tag::MANAGEMENT.to_owned()),
            |user| user.secret.scram = None,
            |user| user.secret.hash = Some(PasswordHash::of(HashAlgorithm::Md5, [0; 4], "pencil")),
            |user| {
                for grant in user.grants.values_mut() {
                    grant.rabbitmq = Some(grant.permissions.clone());
                }
            },
        ];
        let text = |user: &UserRecord| String::from_utf8(user.to_bytes().to_vec()).unwrap();
        assert!(text(&record()).contains("SCRAM-SHA-256"));
        for change in changes {
            let mut user = record();
            change(&mut user);
            assert!(!text(&user).contains("SCRAM-SHA-256"), "{user:?}");
            let mislabelled = text(&user).replace("extended-1", "SCRAM-SHA-256");
            assert!(UserRecord::parse(mislabelled.as_bytes()).is_err(), "{mislabelled}");
            assert_eq!(UserRecord::parse(&user.to_bytes()), Ok(user));
        }
    }

    /// Earlier releases would ignore the restriction, so they must not be able to read the user.
    #[test]
    fn a_user_with_topic_permissions_has_its_own_mechanism() {
        const STORED: &str = include_str!("../../fixtures/user-extended-2.json");
        let user = UserRecord::parse(STORED.as_bytes()).unwrap();
        assert_eq!(user.topics.values().next().unwrap().rabbitmq.0, "^eu");
        assert_eq!(user.to_bytes(), STORED.trim_end());
        assert!(UserRecord::parse(STORED.replace("extended-2", "extended-1").as_bytes()).is_err());
    }

    #[test]
    fn a_user_with_an_old_password_is_read_and_written_as_in_the_fixture() {
        const STORED: &str = include_str!("../../fixtures/user-extended-3.json");
        let user = UserRecord::parse(STORED.as_bytes()).unwrap();
        let old = user.old_password.as_ref().unwrap();
        assert!(user.secret.verify_password("crayon") && old.secret.verify_password("pencil"));
        assert_eq!(old.until_ms, 4_102_444_800_000);
        assert_eq!(user.to_bytes(), STORED.trim_end());
        assert!(UserRecord::parse(STORED.replace("extended-3", "extended-2").as_bytes()).is_err());
    }

    #[test]
    fn the_decoy_secret_round_trips() {
        let record = LoginRecord { decoys: [7; 32], unknown: UnknownFields::new() };
        assert!(LoginRecord::parse(&record.to_bytes()).unwrap() == record);
        assert!(LoginRecord::parse(b"{\"decoys\":\"AA==\"}").is_err());
    }
}
