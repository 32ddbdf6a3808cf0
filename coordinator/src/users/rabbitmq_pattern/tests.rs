//! Tests of the pattern conversion.

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::*;

fn permits(native: &str, name: &str) -> bool {
    Pattern::new(native).unwrap().permits(name)
}

#[test]
fn common_patterns_keep_their_meaning_and_their_text() {
    for (pattern, native, yes, no) in [
        ("orders", ".*(?:orders).*", "my-orders-eu", "order"),
        (r"^orders\..*", r"^orders\..*", "orders.eu", "my.orders.eu"),
        ("^a|b$", ".*(?:^a|b$).*", "ax", "xa"),
        ("^a.b$", "(?-u)^a.b$", "a-b", "aüb"),
        (r"^\d+$", r"(?-u)^\d+$", "42", "٤٢"),
        (r"^(?!amq\.).*", r"(?-u)^(?!amq\.).*", "my.amq.x", "amq.gen-1"),
        (r"^(?!amq\.)", r"(?-u).*(?:^(?!amq\.)).*", "größe", "amq.topic"),
        ("^((?!dlq).)*$", "(?-u)^((?!dlq).)*$", "orders", "a.dlq.b"),
        (r"(?<!\.dlq)$", r"(?-u).*(?:(?<!\.dlq)$).*", "orders", "orders.dlq"),
        (r"^a[\w-.]*$", r"(?-u)^a[\w\x2D.]*$", "a-eu.new", "a,b"),
        (r"^[\d-z]\\d-$", r"(?-u)^[\d\x2Dz]\\d-$", r"-\d-", r"y\d-"),
        (r"^a\x2D$", r"^a\x2D$", "a-", "a"),
        (".*(?:a).*", ".*(?:.*(?:a).*).*", "a", "b"),
        ("^(?:orders)$", "orders", "orders", "orders-eu"),
    ] {
        assert_eq!(to_native(pattern).as_deref(), Ok(native));
        assert_eq!(from_native(native), pattern);
        assert!(permits(native, yes) && !permits(native, no), "{pattern}");
    }
}

#[test]
fn syntax_with_another_meaning_in_pcre_is_refused() {
    for pattern in [
        "a++a", "[a&&b]", "[a[b]]", r"\<a", r"(a)\1", "(?>a)", "(?x)a b", "ü+", "[ü]", r"\pL",
        "a{1, 2}", "a)|(b", "*", r"\Qa\E", "[]-a]", r"\xfc",
    ] {
        let error = to_native(pattern).unwrap_err();
        assert!(error.contains("is not supported"), "{pattern}: {error}");
    }
}

#[test]
fn native_syntax_that_pcre_lacks_is_spelled_out() {
    assert_eq!(from_native("[a-d&&[^b]]"), "(*UTF)(*UCP)^(?:[acd])$");
    assert_eq!(from_native("a.b"), "(*UTF)(*UCP)^(?:a.b)$");
}

/// A pattern as a tree, with a backtracking matcher over bytes that shares no code with the
/// product.
#[derive(Clone, Debug)]
enum Model {
    Text(&'static str),
    Byte(&'static str, fn(u8) -> bool),
    Start,
    End,
    Then(Box<Model>, Box<Model>),
    Or(Box<Model>, Box<Model>),
    Star(Box<Model>),
    Ahead(bool, Box<Model>),
    Behind(bool, &'static str),
}

impl Model {
    fn text(&self) -> String {
        let sign = |wanted: &bool| if *wanted { '=' } else { '!' };
        let grouped = |part: &Model| match part {
            Model::Or(..) => format!("({})", part.text()),
            _ => part.text(),
        };
        match self {
            Model::Text(text) => regex::escape(text),
            Model::Byte(text, _) => (*text).to_owned(),
            Model::Start => "^".to_owned(),
            Model::End => "$".to_owned(),
            Model::Then(one, two) => grouped(one) + &grouped(two),
            Model::Or(one, two) => format!("{}|{}", one.text(), two.text()),
            Model::Star(part) if matches!(**part, Model::Byte(..)) => format!("{}*", part.text()),
            Model::Star(part) => format!("(?:{})*", part.text()),
            Model::Ahead(wanted, part) => format!("(?{}{})", sign(wanted), part.text()),
            Model::Behind(wanted, text) => format!("(?<{}{})", sign(wanted), regex::escape(text)),
        }
    }

    fn matches(&self, name: &[u8], at: usize, rest: &dyn Fn(usize) -> bool) -> bool {
        match self {
            Model::Text(text) => name[at..].starts_with(text.as_bytes()) && rest(at + text.len()),
            Model::Byte(_, fits) => name.get(at).is_some_and(|byte| fits(*byte)) && rest(at + 1),
            Model::Start => at == 0 && rest(at),
            Model::End => at == name.len() && rest(at),
            Model::Then(one, two) => one.matches(name, at, &|at| two.matches(name, at, rest)),
            Model::Or(one, two) => one.matches(name, at, rest) || two.matches(name, at, rest),
            Model::Star(part) => {
                rest(at) || part.matches(name, at, &|to| to > at && self.matches(name, to, rest))
            }
            Model::Ahead(wanted, part) => part.matches(name, at, &|_| true) == *wanted && rest(at),
            Model::Behind(wanted, text) => {
                name[..at].ends_with(text.as_bytes()) == *wanted && rest(at)
            }
        }
    }
}

fn models() -> impl Strategy<Value = Model> {
    let text = || prop::sample::select(vec!["a", "b", "ab", ".", "ü"]);
    let any_byte = Model::Byte(".", |_| true);
    let leaves = prop_oneof![
        text().prop_map(Model::Text),
        (any::<bool>(), text()).prop_map(|(wanted, text)| Model::Behind(wanted, text)),
        prop::sample::select(vec![
            Model::Start,
            Model::End,
            Model::Star(Box::new(any_byte.clone()))
        ]),
        prop::sample::select(vec![
            any_byte,
            Model::Byte("[ab]", |byte| b"ab".contains(&byte)),
            Model::Byte("[^a]", |byte| byte != b'a'),
            Model::Byte(r"\d", |byte| byte.is_ascii_digit()),
        ]),
    ];
    leaves.prop_recursive(4, 12, 2, |inner| {
        let part = || inner.clone().prop_map(Box::new);
        prop_oneof![
            4 => (part(), part()).prop_map(|(one, two)| Model::Then(one, two)),
            1 => (part(), part()).prop_map(|(one, two)| Model::Or(one, two)),
            1 => part().prop_map(Model::Star),
            1 => (any::<bool>(), part()).prop_map(|(wanted, part)| Model::Ahead(wanted, part)),
        ]
    })
}

fn names() -> impl Strategy<Value = Vec<String>> {
    prop::collection::vec("[ab.ü1٤]{0,4}", 24)
}

proptest! {
    #![proptest_config(Config { cases: 300, rng_seed: RngSeed::Fixed(26), ..Config::default() })]

    #[test]
    fn a_converted_pattern_matches_the_names_that_a_search_finds(model in models(), names in names()) {
        let pattern = model.text();
        let converted = to_native(&pattern);
        prop_assume!(!converted.as_ref().is_err_and(|error| error.contains("levels deep")));
        let native = converted.unwrap();
        prop_assert_eq!(&from_native(&native), &pattern);
        let compiled = Pattern::new(&native).unwrap();
        for name in names {
            let is_found = (0..=name.len()).any(|at| model.matches(name.as_bytes(), at, &|_| true));
            prop_assert_eq!(compiled.permits(&name), is_found, "{} as {} on {}", pattern, native, name);
        }
    }

    #[test]
    fn an_exported_pattern_finds_the_names_that_match_as_a_whole(model in models(), names in names()) {
        let native = model.text();
        let Ok(compiled) = Pattern::new(&native) else {
            return Err(TestCaseError::reject("not a valid native pattern"));
        };
        let exported = from_native(&native);
        let imported = Pattern::new(&to_native(&exported).unwrap()).unwrap();
        // The `regex` crate has no look-around, so it can stand in for PCRE only without any.
        let search = regex::bytes::RegexBuilder::new(exported.trim_start_matches(CHARACTERS))
            .unicode(exported.starts_with(CHARACTERS))
            .build();
        for name in names {
            let expected = compiled.permits(&name);
            prop_assert_eq!(imported.permits(&name), expected, "{} on {}", exported, name);
            if let Ok(search) = &search {
                prop_assert_eq!(search.is_match(name.as_bytes()), expected, "{} on {}", exported, name);
            }
        }
    }
}
