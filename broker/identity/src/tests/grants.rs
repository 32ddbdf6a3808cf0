//! Scopes and their patterns.

use crate::Grants;
use crate::Permission::{Read, Write};

#[test]
fn a_pattern_matches_whole_names_and_only_the_star_is_special() {
    for (pattern, yes, no) in [
        ("a.b", "a.b", "axb"),
        ("a", "a", "aa"),
        ("a*a", "aa", "a"),
        ("*b*c*", "abxcd", "cb"),
        ("a*b*b", "abb", "ab"),
        ("%2A%2f%25?", "*/%?", "x/%?"),
        ("{vhost}-*", "v*-q", "vx-q"),
        ("%7Bvhost}", "{vhost}", "v*"),
    ] {
        let grants = Grants::parse([format!("read:*/{pattern}")]);
        assert!(grants.permits(Read, "v*", yes) && !grants.permits(Read, "v*", no), "{pattern}");
        assert!(!grants.permits(Write, "v*", yes), "{pattern}");
        assert_eq!(Grants::parse(grants.scopes()), grants);
    }
}

#[test]
fn only_a_permission_opens_a_virtual_host() {
    let grants = Grants::parse(["read:%2F/a.*", "read:%2F/b", "tag:administrator"]);
    assert!(grants.has_vhost("/") && !grants.has_vhost("other"));
    assert_eq!(grants.pattern(Read, "/"), r"a\..*|b");
}

#[test]
fn a_routing_key_needs_a_scope_for_the_same_permission_and_exchange() {
    let grants = Grants::parse(["write:*/a/x.*", "write:*/b/*", "read:*/a"]);
    assert!(grants.restricts_keys("/", "a") && !grants.restricts_keys("/", "b"));
    assert!(grants.permits_key(Write, "/", "a", "x.1") && grants.permits_key(Read, "/", "a", "y"));
    assert!(!grants.permits_key(Write, "/", "a", "y"));
}

#[test]
fn a_malformed_scope_grants_nothing() {
    let long = format!("read:*/{}", "*".repeat(300));
    for scope in ["read", "read:*", "read://q", "read:*/*/*/*", "all:*/*", "read:*/%00", &long] {
        let mut grants = Grants::default();
        assert!(grants.add(scope, &|_| None).is_err(), "{scope}");
        assert_eq!(grants, Grants::default());
    }
}
