//! Directory users whose name is that of a stored user without a password.

use super::*;

const FAR: Option<IpAddr> = Some(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)));

fn tagged(tag: &str) -> UserRecord {
    UserRecord { tags: vec![tag.into()], ..UserRecord::default() }
}

fn start_with_stored_permissions() -> (Arc<Login>, Arc<Directory>) {
    let (login, directory) = start(Answer::Scope("read:*/*"));
    directory.uses_stored_permissions.store(true, Ordering::Relaxed);
    (login, directory)
}

#[tokio::test]
async fn by_default_the_directory_user_logs_in_with_only_its_own_rights() {
    let (login, _) = start(Answer::Scope("read:*/*"));
    let users = only("ann", tagged("administrator"));
    let user = login.authenticate(&users, HERE, "ann", "secret").await.unwrap();
    assert_eq!((user.name.as_str(), user.principal().as_str()), ("ldap:ann", "ldap:ann"));
    assert!(user.is_member_of(&VirtualHost::default()) && !user.sees_everything());
    login.revalidate(&users, (&user, &mut login.proof(&user, "secret")), HERE).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn stored_permissions_replace_the_groups_and_follow_the_record_and_the_directory() {
    let (login, directory) = start_with_stored_permissions();
    let users = only("ann", tagged("administrator"));
    let user = login.authenticate(&users, FAR, "Ann", "secret").await.unwrap();
    assert_eq!((user.name.as_str(), user.principal().as_str()), ("ann", "ann"));
    assert!(!user.is_member_of(&VirtualHost::default()) && user.sees_everything());

    let mut proof = login.proof(&user, "secret");
    let demoted = only("ann", tagged("management"));
    for _ in 0..2 {
        let now = login.revalidate(&demoted, (&user, &mut proof), FAR).await.unwrap();
        assert!(!now.sees_everything());
        sleep(2 * MINUTE).await;
    }
    let local = only("ann", UserRecord { loopback_only: true, ..UserRecord::default() });
    login.authenticate(&local, FAR, "ann", "secret").await.unwrap_err();
    let capital =
        login.authenticate(&only("Ann", tagged("management")), FAR, "ann", "secret").await;
    assert_eq!(capital.unwrap().principal().as_str(), "Ann");
    for changed in [stored("ann"), stored("another"), local] {
        login.revalidate(&changed, (&user, &mut proof), FAR).await.unwrap_err();
    }
    *directory.answer.lock() = Answer::Wrong;
    proof.changed().await;
    let ended = login.revalidate(&users, (&user, &mut proof), FAR).await;
    assert_eq!(ended.unwrap_err(), watch::WITHDRAWN);
}

#[tokio::test]
async fn a_user_with_a_password_or_a_similar_name_lends_no_rights() {
    let (login, directory) = start_with_stored_permissions();
    login.authenticate(&stored("kate"), HERE, "kate", "secret").await.unwrap_err();
    assert_eq!(directory.calls.load(Ordering::Relaxed), 0);
    let with_kelvin_sign = "\u{212a}ate";
    for (users, name) in
        [(stored("kate"), "Kate"), (only("kate", tagged("administrator")), with_kelvin_sign)]
    {
        let user = login.authenticate(&users, HERE, name, "secret").await.unwrap();
        assert!(user.outside().is_some() && !user.sees_everything(), "{name}");
    }
}
