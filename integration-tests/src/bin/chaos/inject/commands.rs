//! Injects custom faults (`--fault-command`).

use anyhow::Result;
use bellwether_integration_tests::recorder::{Gaps, Impairment};

use super::Injector;
use crate::command::{Drawn, Environment, HealGuard, call};

impl Injector {
    /// Runs a fault command, heals it, and restarts any processes that it ended. The command may
    /// lose a disk, so every queue must be fully replicated first.
    pub async fn command(&mut self, drawn: &Drawn) -> Result<Gaps> {
        let Drawn { line, lasts, draw, .. } = drawn;
        self.whole().await?;
        self.recorder.note(&format!("{line} begins, for {lasts:?}"));
        self.recorder.watch();
        // The command may freeze or cut off any broker.
        self.record_impaired(Impairment::Delayed, |_| true);
        let environment = self.environment(*draw)?;
        let begun = HealGuard::new(line, &environment);
        call(line, "begin", &environment).await?;
        tokio::time::sleep(*lasts).await;
        begun.heal().await?;
        self.recorder.note(&format!("{line} is healed"));
        self.cluster.ensemble().forget_ended()?;
        for broker in self.cluster.brokers() {
            broker.forget_ended()?;
        }
        self.cluster.ensemble().start_all().await?;
        self.cluster.start_brokers().await?;
        self.whole().await?;
        self.await_recovery(line).await
    }

    /// The environment variables that describe the cluster.
    fn environment(&mut self, draw: u32) -> Result<Environment> {
        let mut environment = vec![
            ("CHAOS_DRAW".to_owned(), draw.to_string()),
            ("CHAOS_FOLDER".to_owned(), self.cluster.folder().display().to_string()),
            ("CHAOS_CLIENTS".to_owned(), self.cluster.addresses().join(",")),
        ];
        let mut ids = Vec::new();
        for broker in self.cluster.brokers() {
            ids.push(broker.id().to_string());
            let mut tell = |what: &str, value: String| {
                environment.push((format!("CHAOS_BROKER_{}_{what}", broker.id()), value));
            };
            tell("PID", broker.process_id()?.to_string());
            tell("DATA", broker.data().display().to_string());
            for (name, port) in broker.ports() {
                tell(name, port.to_string());
            }
        }
        environment.push(("CHAOS_BROKERS".to_owned(), ids.join(" ")));
        let servers = self.cluster.ensemble().whereabouts()?;
        for (at, server) in servers.iter().enumerate() {
            let mut tell = |what: &str, value: String| {
                environment.push((format!("CHAOS_SERVER_{}_{what}", at + 1), value));
            };
            tell("PID", server.process_id.to_string());
            tell("DATA", server.data.display().to_string());
            tell("CLIENT_PORT", server.client_port.to_string());
            tell("PEER_PORT", server.peer_ports[0].to_string());
            tell("ELECTION_PORT", server.peer_ports[1].to_string());
        }
        let servers: Vec<String> = (1..=servers.len()).map(|server| server.to_string()).collect();
        environment.push(("CHAOS_SERVERS".to_owned(), servers.join(" ")));
        Ok(environment)
    }
}
