//! The configuration: a file, the environment's names, flags, and what is set for the whole cluster. What is taken is shown as a
//! configuration that comes to the same; what is refused is refused by name.

use std::collections::BTreeMap;

use bellwether_cli::outside;

/// Between the file and what else there is, one a line: `NAME`, `--flag=value`, `key=value` for the whole cluster, `key` to take it back.
const BEHIND_THE_FILE: &str = "\n---\n";

/// See the module.
pub fn settings(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let (file, others) = text.split_once(BEHIND_THE_FILE).unwrap_or((text, ""));
    let (mut flags, mut variables) = (Vec::new(), Vec::new());
    // Control characters are not shown as they are given.
    for line in others.lines().filter(|line| !line.contains(char::is_control)) {
        match line.split_once('=') {
            _ if line.starts_with("--") => flags.push(line.to_owned()),
            _ if line.starts_with("BELLWETHER") => variables.push(line.to_owned()),
            Some((key, value)) => of_the_cluster(key, Some(value)),
            None => of_the_cluster(line, None),
        }
    }
    match outside::configuration(file, &variables, &flags) {
        Ok(understood) => comes_to_the_same(understood),
        Err(why) => names_what_is_wrong(&why, file, &variables, &flags),
    }
}

fn of_the_cluster(key: &str, value: Option<&str>) {
    if let Err(why) = outside::setting(key, value) {
        // Shown as people write it, or as Rust does.
        assert!(why.contains(key) || why.contains(&format!("{key:?}")), "{key:?}: {why}");
    }
}

/// What `--print-config` shows is a configuration file. Secrets are not in it.
fn comes_to_the_same(understood: outside::Understood) {
    let again = outside::configuration(&understood.printed, &[], &[]);
    let again = again.unwrap_or_else(|why| panic!("{why}, of\n{}", understood.printed));
    let shown = |values: BTreeMap<String, String>| {
        let hidden = |key| understood.printed.contains(&format!("\n# {key} is set and not shown"));
        values.into_iter().filter(|(key, _)| !hidden(key.clone())).collect::<Vec<_>>()
    };
    assert_eq!(shown(again.values), shown(understood.values), "of\n{}", understood.printed);
}

fn names_what_is_wrong(why: &str, file: &str, variables: &[String], flags: &[String]) {
    let mut names: Vec<String> = outside::keys();
    names.extend(variables.iter().cloned());
    // Flags that there are not are named as far as they are one.
    names.extend(flags.iter().map(|flag| flag.split('=').next().unwrap_or(flag).to_owned()));
    names.push("is not TOML".to_owned());
    if let Ok(table) = file.parse::<toml::Table>() {
        names.extend(table.keys().map(|key| format!("{key:?}")));
    }
    assert!(names.iter().any(|name| why.contains(name)), "nothing is named: {why}");
}
