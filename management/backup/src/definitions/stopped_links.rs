//! The links that a restore creates stopped. A copy of a cluster must not take the original's
//! messages from another broker, nor send that broker the restored messages a second time.

use super::document::Definitions;
use super::plan::Plan;

/// Stops the links with a remote end, if the backup names another cluster than `cluster_id`.
pub fn stop_if_foreign(wanted: &mut Definitions, cluster_id: &str) {
    if wanted.cluster.as_ref().is_some_and(|saved| saved != cluster_id) {
        for link in &mut wanted.parameters {
            link.stopped |= link.has_remote_end();
        }
    }
}

/// A warning for each stopped link that the plan creates in `host`.
pub fn warnings(plan: &Plan, host: &str) -> Vec<String> {
    let stopped = plan.parameters.iter().filter(|link| link.stopped);
    let warning = |link| {
        format!(
            "{link:?} in virtual host {host} is restored stopped, because it leads to another \
             broker and comes from another cluster. If that cluster is gone, run `bellwether link \
             start --all-stopped`"
        )
    };
    stopped.map(warning).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::parse;
    use super::*;

    const SAVED: &str = "00000000-0000-4000-8000-000000000001";
    const OTHER: &str = "00000000-0000-4000-8000-000000000002";

    #[test]
    fn only_remote_links_of_a_backup_that_names_another_cluster_are_stopped() {
        let link = |component, name, value| json!({ "component": component, "name": name, "value": value });
        let parameters = json!([
            link(
                "shovel",
                "in",
                json!({ "src-uri": ["amqp://", "amqp://east"], "dest-uri": "amqp://" })
            ),
            link("shovel", "out", json!({ "src-uri": "amqp://", "dest-uri": "amqps://east" })),
            link("shovel", "local", json!({ "src-uri": "amqp:///a", "dest-uri": "amqp://ann@/b" })),
            link("federation-upstream", "far", json!({ "uri": "amqp://east" })),
            link("federation-upstream", "near", json!({ "uri": "amqp:///a" })),
            link("federation-upstream-set", "set", json!([{ "upstream": "far" }])),
        ]);
        for (saved, here, expected) in [
            (Some(SAVED), OTHER, &["in", "out", "far"][..]),
            (Some(SAVED), SAVED, &[]),
            (None, OTHER, &[]),
        ] {
            let mut wanted = Definitions {
                cluster: saved.map(str::to_owned),
                parameters: serde_json::from_value(parameters.clone()).unwrap(),
                ..Definitions::default()
            };
            stop_if_foreign(&mut wanted, here);
            let stopped = wanted.parameters.iter().filter(|link| link.stopped);
            assert_eq!(Vec::from_iter(stopped.map(|link| link.name.as_str())), expected);
        }
    }

    #[test]
    fn format_14_keeps_a_link_stopped_in_its_own_cluster() {
        let mut wanted =
            parse(include_bytes!("../../fixtures/definitions-format-14.json")).unwrap();
        assert_eq!(wanted.cluster.as_deref(), Some(SAVED));

        stop_if_foreign(&mut wanted, SAVED);
        assert!(wanted.parameters[0].parameter().unwrap().is_stopped);
    }
}
