//! The manual's example, and mistakes in it.

use crate::fixtures::certificates;
use crate::{Providers, Settings};

const EXAMPLE: &str = include_str!("../../../../docs/examples/logins.toml");

fn open(text: &str) -> Result<Providers, String> {
    let settings = Settings::parse(text).map_err(|error| error.message().to_owned())?;
    assert!(!format!("{settings:?}").contains("search-secret"));
    Providers::open(&settings, certificates().path()).map_err(|error| error.to_string())
}

#[test]
fn the_example_opens_also_as_windows_saves_it() {
    for text in [EXAMPLE.to_owned(), format!("\u{feff}id = 1\n{EXAMPLE}").replace('\n', "\r\n")] {
        assert_eq!(format!("{:?}", open(&text).unwrap()), "[OAuth, Ldap]");
    }
}

#[test]
fn a_mistake_is_named_and_no_secret_is_quoted() {
    for (right, wrong, message) in [
        ("https://127.0.0.1", "http://issuer.example", "must use https"),
        ("https://", "https://u:4711@", "without spaces or a login"),
        ("[oauth]", "[oauth]\nalgorithms = 'HS256'", "algorithms must list"),
        ("[oauth]", "[oauth]\naudiences = 'a, b'", "comma"),
        ("\"Orders.Read\"", "Orders.Read", "needs quotes"),
        ("\"ca.pem\"", "'missing.pem'", "missing.pem"),
        ("ldap://", "ldapi://", "each of servers"),
        ("[ldap]", "[ldap]\ntimeout = '3'", "with its unit"),
        ("[ldap]", "[ldap]\nuser-filter = '(a=b))(c=d'", "user-filter"),
        ("[oauth]", "[oauth]\nui-token-parameters.resource = 'r'", "need ui-client-id"),
        (
            "[oauth]",
            "[oauth]\nui-client-id = 'u'\nui-token-parameters.code = 'c'",
            "cannot set code",
        ),
        (
            "[oauth]",
            "[oauth]\nui-client-id = 'u'\nui-client-secret = '4711'\nui-origin = 'https://b'",
            "single-page",
        ),
        ("[ldap]", "[ldap]\nuser-dn-pattern = 'cn=${ad_user},o=test'", "{username} once"),
        ("user-base =", "# =", "user-base, user-dn-pattern or both"),
        ("user-base =", "user-dn-pattern = 'cn={username}' #", "need user-base"),
        ("group-base =", "# =", "both group-base and groups"),
        ("plaintext =", "plain-text =", "unknown field"),
        ("\"search-secret\"", "4711", "needs quotes"),
        ("\"search-secret\"", "''", "bind-password is empty"),
        ("bind-password =", "# =", "set both"),
        ("cn=admins,o=test", "admins", "not a DN"),
        ("cn=admins,o=test", "cn=admins,o=other", "not below group-base"),
        ("tag:administrator", "tag:admin", "the tags are"),
        ("write:*/*", "write:*/{user}", "variable"),
    ] {
        let error = open(&EXAMPLE.replace(right, wrong)).expect_err(wrong);
        assert!(error.contains(message) && !error.contains("4711"), "{wrong}: {error}");
    }
}

#[test]
fn the_manual_describes_every_key() {
    let manual = include_str!("../../../../docs/reference/login-settings.md");
    for section in Settings::SECTIONS {
        let error = open(&format!("[{section}]\nx = 1")).unwrap_err();
        let (_, keys) = error.split_once("one of ").unwrap();
        for key in keys.split(", ") {
            assert!(manual.contains(key), "{key}");
        }
    }
}
