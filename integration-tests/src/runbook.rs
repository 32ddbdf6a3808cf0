//! Runs the commands of a section of the manual as written. Only the example's ensemble is replaced.

use std::collections::VecDeque;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;

use crate::binary;
use crate::cluster::Cluster;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/runbooks.md");
const EXAMPLE_ENSEMBLE: &str = "zk1:2181/bellwether";

/// The code blocks of one section that have not run yet.
pub struct Runbook {
    blocks: VecDeque<String>,
    environment: Vec<(&'static str, String)>,
}

impl Runbook {
    /// The text from `heading` to the next heading of any level.
    pub fn section(heading: &str, cluster: &Cluster) -> Result<Runbook> {
        Runbook::section_of(&std::fs::read_to_string(PAGE)?, heading, cluster)
    }

    /// Like [`Runbook::section`], for the text of another page than `docs/runbooks.md`.
    pub fn section_of(page: &str, heading: &str, cluster: &Cluster) -> Result<Runbook> {
        let page = page.replace(EXAMPLE_ENSEMBLE, &cluster.zookeeper());
        let (_, rest) = page.split_once(&format!("## {heading}\n")).context("no such heading")?;
        let section = rest.split_once("\n##").map_or(rest, |(section, _)| section);
        let blocks = section.split("```sh\n").skip(1).filter_map(|it| it.split("```").next());
        Ok(Runbook {
            blocks: blocks.map(str::to_owned).collect(),
            environment: vec![("BELLWETHER_CONNECT", cluster.addresses().join(","))],
        })
    }

    /// Sets a variable that the operator would have exported.
    #[must_use]
    pub fn with_variable(mut self, name: &'static str, value: &str) -> Runbook {
        self.environment.push((name, value.to_owned()));
        self
    }

    /// Runs each line of the next block in a shell, and returns what each printed. All must succeed.
    pub async fn run_block(&mut self) -> Result<Vec<String>> {
        let block = self.blocks.pop_front().context("the section has no further code block")?;
        let mut printed = Vec::new();
        for line in block.lines().filter(|line| !line.trim().is_empty()) {
            let mut shell = Command::new("sh");
            shell.args(["-c", &format!("bellwether() {{ \"$0\" \"$@\"; }}\n{line}")]);
            shell.arg(binary::bellwether()?).envs(self.environment.clone());
            let output = shell.env_remove("BELLWETHER_BIN").kill_on_drop(true).output().await?;
            let text = String::from_utf8([output.stdout, output.stderr].concat())?;
            ensure!(output.status.success(), "{line}: {}\n{text}", output.status);
            printed.push(text);
        }
        Ok(printed)
    }

    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.blocks.is_empty()
    }
}
