//! Planning the restore of users.

use bellwether_client::VirtualHost;
use bellwether_client::admin::{Grant, HashAlgorithm, Password, PasswordHash, Permissions};
use bellwether_protocol::scram::{ITERATIONS, RANDOM_BYTES};

use bellwether_client::admin::Credentials;

use super::*;

fn record(password: &str, write: &str) -> UserRecord {
    let salt = [7; RANDOM_BYTES];
    let salted = Password::new(password).unwrap().salted(&salt, 4096).unwrap();
    let permissions =
        Permissions { configure: String::new(), write: write.into(), read: String::new() };
    UserRecord {
        secret: Credentials::of(&salted, salt.to_vec(), ITERATIONS).into(),
        tags: vec!["monitoring".to_owned()],
        grants: [(VirtualHost::default(), Grant::new(VirtualHost::default(), permissions))].into(),
        ..UserRecord::default()
    }
}

fn users(records: &[(&str, UserRecord)]) -> BTreeMap<UserName, UserRecord> {
    records.iter().map(|(name, record)| (UserName::new(name).unwrap(), record.clone())).collect()
}

#[test]
fn existing_users_are_kept_missing_ones_created_and_differences_named() {
    let ours = users(&[("a", record("one", "x")), ("b", record("one", "x"))]);
    let wanted = to_json(&ours).unwrap();
    assert!(!serde_json::to_string(&wanted).unwrap().contains("\"one\""));
    assert_eq!(plan(&wanted, &ours), Ok(Vec::new()));
    let missing = plan(&wanted, &users(&[("a", record("one", "x"))])).unwrap();
    assert!(matches!(&missing[..], [UserAction::Create(name, _)] if name.as_str() == "b"));
    let existing = users(&[("a", record("two", "y")), ("b", record("one", "x"))]);
    let different = plan(&wanted, &existing).unwrap();
    let text = different[0].difference().unwrap();
    for part in ["user a", "a different password", "different permissions"] {
        assert!(text.contains(part), "{text}");
    }
    assert!(!text.contains("tags"), "{text}");
}

/// A restore may be interrupted between creating a user and granting its permissions. The second
/// run must not treat that user as a conflict.
#[test]
fn a_user_created_without_its_permissions_is_not_a_conflict() {
    let ours = users(&[("a", record("one", "x"))]);
    let wanted = to_json(&ours).unwrap();
    let mut half = ours.clone();
    for record in half.values_mut() {
        record.grants.clear();
    }
    let plan_of = |existing| plan(&wanted, existing).unwrap();
    let again = plan_of(&half);
    assert!(matches!(&again[..], [UserAction::GrantPermissions(name, _)] if name.as_str() == "a"));
    assert_eq!(again[0].difference(), None);
    // A permission that is not in the backup is a conflict.
    let more = users(&[("a", record("one", "y"))]);
    assert!(plan_of(&more)[0].difference().is_some());
}

#[test]
fn an_administrator_is_demoted_after_its_successor_is_created_and_never_as_the_last() {
    let plain = record("one", "x");
    let administrator = UserRecord { tags: vec!["administrator".to_owned()], ..plain.clone() };
    let found = users(&[("a", administrator.clone())]);
    let ordered = |wanted: &[(&str, UserRecord)]| {
        let mut actions = plan(&to_json(&users(wanted)).unwrap(), &found)?;
        order(&mut actions, &found, None)?;
        Ok::<_, String>(actions.iter().map(|action| action.user().to_string()).collect::<Vec<_>>())
    };
    assert_eq!(ordered(&[("a", plain.clone()), ("b", administrator)]).unwrap(), ["b", "a"]);
    assert!(ordered(&[("a", plain)]).unwrap_err().contains("last administrator"));
    assert!(ordered(&[("b", record("one", "("))]).unwrap_err().contains("cannot restore user b"));
}

#[test]
fn an_invalid_user_record_is_refused() {
    let mut wanted = to_json(&users(&[("a", record("one", "x"))])).unwrap();
    wanted.get_mut("a").unwrap()["tags"] = serde_json::json!(["root"]);
    let error = plan(&wanted, &BTreeMap::new()).unwrap_err();
    assert!(error.contains("user a") && error.contains("root"), "{error}");
}

#[test]
fn keys_derived_from_an_imported_hash_make_no_difference_but_the_loopback_flag_does() {
    let hash = PasswordHash::of(HashAlgorithm::Sha256, *b"salt", "one");
    let imported = UserRecord { secret: hash.into(), loopback_only: true, ..record("one", "x") };
    let wanted = to_json(&users(&[("a", imported.clone())])).unwrap();
    let mut existing = imported;
    existing.secret.scram = record("one", "x").secret.scram;
    assert_eq!(plan(&wanted, &users(&[("a", existing.clone())])), Ok(Vec::new()));
    existing.loopback_only = false;
    let actions = plan(&wanted, &users(&[("a", existing)])).unwrap();
    assert!(actions[0].difference().unwrap().contains("a different loopback restriction here"));
}

#[test]
fn an_old_password_is_saved_and_restored_but_not_given_back_to_a_user_that_lost_it() {
    let file = include_bytes!("../../fixtures/definitions-format-14-old-password.json");
    let saved = crate::definitions::parse(file).unwrap().users.unwrap();
    let actions = plan(&saved, &BTreeMap::new()).unwrap();
    let [UserAction::Create(name, record)] = &actions[..] else { panic!("{actions:?}") };
    assert!(record.old_password.is_some());
    assert_eq!(update(name, record).old_password, record.old_password);
    let read = UserRecord::from(record.account(name, true));
    assert_eq!(to_json(&[(name.clone(), read)].into()).unwrap(), saved);
    let ended = UserRecord { old_password: None, ..record.clone() };
    assert_eq!(plan(&saved, &[(name.clone(), ended)].into()).unwrap(), []);
}
