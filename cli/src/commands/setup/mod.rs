//! `bellwether setup`: writes the certificates, passwords and configuration files of a secure
//! cluster and its ZooKeeper ensemble, one directory per process. It contacts no machine.
//!
//! A repeated run keeps the CAs, the passwords and the machines' configuration files.

mod authorities;
mod changes;
mod directory;
mod machines;
mod sites;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::time::Duration;

use bellwether_management::operations::sites::similar_names_warning;
use bellwether_tls::BrokerName;
use clap::Args;
use uuid::Uuid;

use super::certs::refused;
use super::table::{print_line, print_warning};
use crate::outcome::Failure;
use authorities::{Authorities, random_password};
use changes::Changes;
use directory::Directory;
use machines::{Host, Machines};
use sites::Machine;

/// The file that records which host has which id.
const MACHINES: &str = "machines.txt";

/// The file that records the administrator's name, unless that is `admin`.
const ADMIN_NAME: &str = "admin.name";

/// Flags of `setup`.
#[derive(Args, Debug)]
pub struct SetupArgs {
    /// Host name or IP address of each broker, as clients and other brokers reach it. To add a
    /// broker later, repeat the command with its host at the end. To survive the loss of a site,
    /// name every machine as HOST=SITE
    #[arg(long, value_name = "HOST,…", value_delimiter = ',', required = true)]
    brokers: Vec<Machine>,
    /// Host name or IP address of each ZooKeeper server [default: the first three brokers, one per
    /// site, or the first if there are fewer]
    #[arg(long, value_name = "HOST,…", value_delimiter = ',')]
    zookeeper_servers: Vec<Machine>,
    /// Id of the existing cluster or standalone broker that will use the files. The generated
    /// administrator is then named cluster-admin, because admin may exist [default: a new id]
    #[arg(long, value_name = "UUID")]
    cluster_id: Option<Uuid>,
    /// Directory to write: a new one, or that of an earlier run
    #[arg(long, value_name = "DIR", default_value = "cluster")]
    dir: PathBuf,
    /// Validity of the certificates, in days
    #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
    /// Replace the certificates and keys of an earlier run with new ones from the same CAs
    #[arg(long)]
    renew: bool,
    /// Former host of a lost ZooKeeper server, whose place in --zookeeper-servers a new one takes
    #[arg(long, value_name = "HOST")]
    replace_zookeeper_server: Option<Host>,
}

/// Writes the files, and says where they belong.
pub fn run(args: &SetupArgs) -> Result<(), Failure> {
    let machines = Machines::new(&args.brokers, &args.zookeeper_servers)?;
    let changes = write(args, &machines)?;
    let all = machines.brokers.iter().chain(&machines.servers);
    if let Some(warning) = similar_names_warning(all.filter_map(|it| it.site.as_deref())) {
        print_warning(&warning);
    }
    if machines.brokers.len() < 3 || machines.servers.len() < 3 {
        print_warning(
            "surviving the loss of a machine takes three brokers and three ZooKeeper servers",
        );
    }
    print_line(&format!("Copy these directories from {} to their machines:", args.dir.display()))?;
    machines.list().lines().try_for_each(|line| print_line(&format!("  {line}")))?;
    print_line(
        "operator/ has the settings and the password for administering the cluster.\n\
         authority/ has the keys of the CAs. Keep it offline.\n\
         For the next steps, see \"Setting up a cluster\" or \"Growing a standalone broker\" in\n\
         docs/operate/deployment.md.",
    )?;
    changes.advice().try_for_each(print_line)
}

fn write(args: &SetupArgs, machines: &Machines) -> Result<Changes, Failure> {
    // The operator's settings must work from any working directory.
    let root = Directory::new(&std::path::absolute(&args.dir)?);
    let changes = changes(args, &root, machines)?;
    let writer = Writer {
        authorities: authorities(args, &root)?,
        default_replicas: changes::default_replicas(&root, machines)?,
        machines,
        validity: Duration::from_secs(u64::from(args.days) * 24 * 3600),
        renew: args.renew,
    };
    let cluster = writer.authorities.cluster;
    if args.cluster_id.is_some_and(|given| given != cluster) {
        return Err(Failure::usage(format!(
            "{} was written for cluster {cluster}: use another --dir for this --cluster-id",
            args.dir.display()
        )));
    }
    changes.apply(&root, machines)?;
    root.write(MACHINES, &machines.list())?;
    for (id, Machine { host, .. }) in (1..).zip(&machines.servers) {
        writer.server(&root.child(&format!("zookeeper-{id}")), id, host)?;
    }
    for (id, broker) in (1..).zip(&machines.brokers) {
        writer.broker(&root.child(&format!("broker-{id}")), id, broker)?;
    }
    let operator = root.child("operator");
    // An existing `admin` has another password, which applications may depend on.
    if args.cluster_id.is_some() && !operator.has("admin.password") {
        operator.write(ADMIN_NAME, "cluster-admin\n")?;
    }
    writer.operator(&operator)?;
    Ok(changes)
}

fn changes(args: &SetupArgs, root: &Directory, machines: &Machines) -> Result<Changes, Failure> {
    let shown = args.dir.display();
    let replace = args.replace_zookeeper_server.as_ref();
    let mut changes = Changes::default();
    if root.has(MACHINES) {
        let earlier = root.read(MACHINES)?;
        changes = Changes::since(&earlier, machines, replace).ok_or_else(|| {
            Failure::usage(format!(
                "{shown} was written for other machines ({}). Name the same --zookeeper-servers \
                 and --brokers in the same order, with new brokers last. For a new server in the \
                 place of a lost one, add --replace-zookeeper-server with the former host. For a \
                 new cluster, use another --dir",
                earlier.trim().replace('\n', ", ")
            ))
        })?;
    }
    match replace {
        Some(host) if !changes.replaces_server() => Err(Failure::usage(format!(
            "--zookeeper-servers puts no new server in the place of {host} in {shown}; name one, or \
             leave out --replace-zookeeper-server"
        ))),
        Some(_) | None => Ok(changes),
    }
}

/// Creates the CAs in an empty directory, or opens those of an earlier run.
fn authorities(args: &SetupArgs, root: &Directory) -> Result<Authorities, Failure> {
    let dir = root.child("authority");
    let shown = args.dir.display();
    if root.has(MACHINES) {
        return Authorities::open(&dir);
    }
    if args.renew {
        return Err(Failure::usage(format!(
            "--renew needs the --dir of an earlier run, but {shown} has no {MACHINES}"
        )));
    }
    if !root.is_empty()? {
        return Err(Failure::usage(format!("{shown} has other files: use a new or empty --dir")));
    }
    Authorities::create(&dir, args.cluster_id.unwrap_or_else(Uuid::new_v4))
}

struct Writer<'a> {
    authorities: Authorities,
    machines: &'a Machines,
    default_replicas: Option<i64>,
    validity: Duration,
    renew: bool,
}

impl Writer<'_> {
    fn server(&self, dir: &Directory, id: u32, host: &Host) -> Result<(), Failure> {
        if self.renew || !dir.has("server.pem") {
            let pair = self.authorities.ensemble.ensemble_member(&host.certified(), self.validity);
            let pair = pair.map_err(refused)?;
            dir.write("server.pem", &(pair.key + &pair.certificate))?;
        }
        self.authorities.write_certificates(dir)?;
        dir.write_if_missing("myid", &format!("{id}\n"))?;
        dir.write_if_missing("zookeeper.service", &machines::server_unit())?;
        dir.write_if_missing("sysctl.conf", include_str!("templates/sysctl.conf"))?;
        dir.write_if_missing("zoo.cfg", &self.machines.server_config(host))?;
        // The files of an earlier release are kept like any other.
        for (file, setting) in
            [("zoo.cfg", "tcpKeepAlive"), ("zookeeper.service", "maxNotificationInterval")]
        {
            if !dir.read(file)?.contains(setting) {
                print_warning(&format!(
                    "zookeeper-{id}/{file} lacks {setting}, without which elections can stall; \
                     delete the file and repeat this command, or see docs/operate/sites.md"
                ));
            }
        }
        Ok(())
    }

    fn broker(&self, dir: &Directory, id: u32, machine: &Machine) -> Result<(), Failure> {
        let Authorities { cluster, brokers, login, .. } = &self.authorities;
        if self.needs_pair(dir, "broker") {
            let name = BrokerName { cluster: *cluster, broker: id };
            let pair = brokers.broker(name, &[machine.host.certified()], self.validity);
            dir.write_pair("broker", &pair.map_err(refused)?)?;
        }
        self.authorities.write_certificates(dir)?;
        dir.write_if_missing(
            "bellwether.toml",
            &self.machines.broker_config(id, machine, login, self.default_replicas),
        )
    }

    fn operator(&self, dir: &Directory) -> Result<(), Failure> {
        if self.needs_pair(dir, "zookeeper-client") {
            let pair = self.authorities.brokers.client("zookeeper-client", self.validity);
            dir.write_pair("zookeeper-client", &pair.map_err(refused)?)?;
        }
        self.authorities.write_certificates(dir)?;
        dir.write_if_missing("admin.password", &format!("{}\n", random_password()))?;
        let admin = if dir.has(ADMIN_NAME) { dir.read(ADMIN_NAME)? } else { "admin".to_owned() };
        let path = |name| dir.path(name).display().to_string();
        let variables = [
            ("CONNECT", self.machines.connect()),
            ("CONNECT_TLS_CA", path("ca.crt")),
            ("USER", admin.trim().to_owned()),
            ("PASSWORD_FILE", path("admin.password")),
            ("ZOOKEEPER", self.machines.ensemble()),
            ("ZOOKEEPER_AUTH", self.authorities.login.clone()),
            ("ZOOKEEPER_TLS_CA", path("zookeeper-ca.crt")),
            ("ZOOKEEPER_TLS_CERT", path("zookeeper-client.crt")),
            ("ZOOKEEPER_TLS_KEY", path("zookeeper-client.key")),
        ];
        let lines = variables.map(|(name, value)| {
            format!("export BELLWETHER_{name}='{}'\n", value.replace('\'', r"'\''"))
        });
        dir.write("env", &format!("# `bellwether setup` rewrites this file.\n{}", lines.concat()))
    }

    fn needs_pair(&self, dir: &Directory, name: &str) -> bool {
        self.renew || ["crt", "key"].iter().any(|kind| !dir.has(&format!("{name}.{kind}")))
    }
}
