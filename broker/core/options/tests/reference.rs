//! Generates the manual's page of queue options from the table. With `UPDATE_DOCS` set, the test
//! writes the page.

use std::fmt::Write;

use bellwether_options::{Home, Kind, SPECS, Spec};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/queue-options.md");

const HEAD: &str = "\
# Queue options

<!-- Generated from broker/core/options/src/spec.rs. -->

An option has one *key*, which names it in a [policy](../use/policies.md), in an
[update](../use/queues.md#updating-a-queue) and in `queue describe`. As an argument of an AMQP or
HTTP declaration, its name is `x-` followed by the key.

The Rust column names a field of `QueueOptions`. `--option KEY=VALUE` and
`QueueOptions::with_option` set an option by its key. A native queue cannot choose its
`dead-letter-strategy` or `ignore-priorities`.

| Key | Meaning | Default | Set by | CLI | Rust |
|---|---|---|---|---|---|
";

fn row(spec: &Spec) -> String {
    let Spec { key, default, names: [flag, field], .. } = *spec;
    let mut meaning = spec.meaning.trim().to_owned();
    if let Kind::Choice(choices) = spec.kind {
        write!(meaning, " One of `{}`.", choices.join("`, `")).unwrap();
    }
    let ways = [
        Spec::of_argument(&format!("x-{key}")).map(|_| "declaration"),
        Spec::of_policy_key(key).map(|_| "policy"),
        spec.is_cap.then_some("operator policy"),
        spec.is_updatable.then_some("update"),
    ];
    let ways = Vec::from_iter(ways.into_iter().flatten()).join(", ");
    let name = |own: &str, by_key: &str, has_key: bool| match own {
        "" if has_key => format!("`{by_key}`"),
        "" => String::new(),
        own => format!("`{own}`"),
    };
    let flag = name(flag, "--option", spec.home != Home::Field);
    let field = name(field, "with_option", spec.home == Home::Further);
    format!("| `{key}` | {meaning} | {default} | {ways} | {flag} | {field} |\n")
}

fn page() -> String {
    let (mut page, mut ignored) = (HEAD.to_owned(), String::new());
    for spec in SPECS {
        match spec.kind {
            Kind::Ignored(why) => writeln!(ignored, "| `{}` | {why} |", spec.key).unwrap(),
            _ => page += &row(spec),
        }
    }
    page + "\n## Keys without effect\n\n| Key | It is accepted and ignored, because |\n|---|---|\n"
        + &ignored
}

#[test]
fn the_page_of_queue_options_is_current() {
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(PAGE, page()).unwrap();
    }
    assert_eq!(std::fs::read_to_string(PAGE).unwrap(), page(), "see CONTRIBUTING.md");
}
