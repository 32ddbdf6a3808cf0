//! `bellwether certs`: a private certificate authority (CA) for testing and small installations.
//! Issues broker, server and client certificates and maintains a revocation list (CRL).

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bellwether_shard::names::shell_quote::flag_for_shell;
use bellwether_tls::BrokerName;
use bellwether_tls::make::{Authority, MakeError, Pair};
use clap::{Args, Subcommand};
use uuid::Uuid;

use crate::escape::escaped;
use crate::outcome::Failure;

/// Validity of the CA. It is long because replacing a CA means updating every broker and client.
pub(super) const CA_VALIDITY: Duration = Duration::from_hours(10 * 365 * 24);

/// The file that holds the cluster id embedded in broker certificates.
pub(super) const CLUSTER_ID: &str = "cluster-id";

/// Generate TLS certificates
#[derive(Args, Debug)]
pub struct CertsArgs {
    /// Directory that holds the CA and all generated files
    #[arg(long, global = true, value_name = "DIR", default_value = "certs")]
    dir: PathBuf,
    /// Validity of issued certificates and of the revocation list, in days
    #[arg(long, global = true, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
    #[command(subcommand)]
    what: CertsCommand,
}

#[derive(Subcommand, Debug)]
enum CertsCommand {
    /// Create a certificate authority (CA) and a cluster id
    Ca {
        /// Id of an existing cluster [default: a new id]
        #[arg(long, value_name = "UUID")]
        cluster_id: Option<Uuid>,
    },
    /// Issue a broker certificate, valid for both client and peer connections
    Broker {
        /// Broker id, as in `serve --id`
        id: u32,
        /// Host names and IP addresses that clients use to reach the broker
        #[arg(long = "host", value_name = "HOST", value_delimiter = ',', default_values = ["localhost", "127.0.0.1", "::1"])]
        hosts: Vec<String>,
    },
    /// Issue a certificate for a server that brokers connect to, such as ZooKeeper
    Server {
        /// Host names and IP addresses that brokers use to reach the server; the first one names
        /// the files
        #[arg(value_name = "HOST", required = true)]
        hosts: Vec<String>,
    },
    /// Issue a client certificate
    Client {
        /// Client name, which brokers read from the certificate
        name: String,
    },
    /// Add certificates to the revocation list (CRL), creating the list if necessary
    Revoke {
        /// Certificate files to revoke; omit them to only create or renew the list
        #[arg(value_name = "FILE")]
        certificates: Vec<PathBuf>,
    },
}

/// File name of the certificate revocation list.
const REVOKED: &str = "ca.crl";

/// Runs a `certs` subcommand and prints the paths that it wrote.
pub fn run(args: &CertsArgs) -> Result<(), Failure> {
    let validity = Duration::from_secs(u64::from(args.days) * 24 * 3600);
    let dir = CertDir(&args.dir);
    match &args.what {
        CertsCommand::Ca { cluster_id } => dir.create_ca(cluster_id.unwrap_or_else(Uuid::new_v4)),
        CertsCommand::Broker { id, hosts } => {
            let name = BrokerName { cluster: dir.cluster()?, broker: *id };
            let pair = dir.authority()?.broker(name, hosts, validity).map_err(refused)?;
            dir.write_pair(&format!("broker-{id}"), &pair)
        }
        CertsCommand::Server { hosts } => {
            let name = hosts.first().map_or("", String::as_str);
            check_file_name(name)?;
            let pair = dir.authority()?.server(hosts, validity).map_err(refused)?;
            dir.write_pair(name, &pair)
        }
        CertsCommand::Client { name } => {
            check_file_name(name)?;
            let pair = dir.authority()?.client(name, validity).map_err(refused)?;
            dir.write_pair(name, &pair)
        }
        CertsCommand::Revoke { certificates } => dir.revoke(certificates, validity),
    }
}

fn check_file_name(name: &str) -> Result<(), Failure> {
    if name.contains('/') || name.starts_with('.') {
        return Err(Failure::usage(format!(
            "{name:?} is not a valid file name: it must not contain a slash or start with a dot"
        )));
    }
    Ok(())
}

pub(super) fn refused(error: MakeError) -> Failure {
    match error {
        MakeError::Name(..) | MakeError::Revocation(_) => Failure::usage(error),
        MakeError::Authority(_) | MakeError::Failed(_) => Failure::not_done(error),
    }
}

/// The directory that holds the CA and the issued certificates.
struct CertDir<'a>(&'a Path);

impl CertDir<'_> {
    fn create_ca(&self, cluster: Uuid) -> Result<(), Failure> {
        std::fs::create_dir_all(self.0).map_err(|error| failed(self.0, &error))?;
        // Include the cluster id so that different CAs have different names.
        let name = format!("Bellwether cluster {cluster}");
        let authority = Authority::new(&name, CA_VALIDITY).map_err(refused)?;
        write_new(&self.path(CLUSTER_ID), &format!("{cluster}\n"))?;
        self.write_pair("ca", authority.pair())?;
        println!("cluster {cluster}");
        Ok(())
    }

    /// Revokes all of `certificates` or none. The list is replaced atomically, so that no broker
    /// reads a partial file.
    fn revoke(&self, certificates: &[PathBuf], validity: Duration) -> Result<(), Failure> {
        let authority = self.authority()?;
        let texts: Vec<String> = certificates
            .iter()
            .map(|path| {
                bellwether_text::read_file(path)
                    .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
            })
            .collect::<Result<_, _>>()?;
        let path = self.path(REVOKED);
        let before = match std::fs::read_to_string(&path) {
            Ok(text) => Some(text),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            Err(error) => return Err(failed(&path, &error)),
        };
        let (list, added) =
            authority.revoke_more(before.as_deref(), &texts, validity).map_err(refused)?;
        replace(&path, &list)?;
        for subject in &added {
            println!("revoked: {}", escaped(subject));
        }
        let already = texts.len() - added.len();
        if already > 0 {
            println!("{already} of them were already revoked");
        }
        println!(
            "{}: pass this file to every broker with --tls-crl (client certificates) and \
             --peer-tls-crl (broker certificates). Brokers reload it within seconds of a change \
             and then refuse new connections with revoked certificates. Renew it before it \
             expires: `bellwether certs revoke {}`",
            path.display(),
            self.flag()
        );
        Ok(())
    }

    fn authority(&self) -> Result<Authority, Failure> {
        let pair = Pair { certificate: self.read("ca.crt")?, key: self.read("ca.key")? };
        Authority::open(pair).map_err(refused)
    }

    fn cluster(&self) -> Result<Uuid, Failure> {
        let text = self.read(CLUSTER_ID)?;
        Uuid::try_parse(text.trim()).map_err(|_| {
            Failure::usage(format!("{} does not contain a UUID", self.path(CLUSTER_ID).display()))
        })
    }

    /// The flag that selects this directory in a suggested command.
    fn flag(&self) -> String {
        flag_for_shell("dir", &self.0.to_string_lossy())
    }

    fn read(&self, name: &str) -> Result<String, Failure> {
        let path = self.path(name);
        bellwether_text::read_file(&path).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => Failure::usage(format!(
                "{} does not exist: create a CA first with `bellwether certs ca {}`",
                path.display(),
                self.flag()
            )),
            _ => failed(&path, &error),
        })
    }

    /// Writes a key and its certificate. The certificate goes last because readers wait for that
    /// file.
    fn write_pair(&self, name: &str, pair: &Pair) -> Result<(), Failure> {
        let certificate = self.path(&format!("{name}.crt"));
        let key = self.path(&format!("{name}.key"));
        refuse_existing(&certificate)?;
        write_new(&key, &pair.key)?;
        write_new(&certificate, &pair.certificate)?;
        println!("{} and {}", certificate.display(), key.display());
        Ok(())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

fn refuse_existing(path: &Path) -> Result<(), Failure> {
    match path.exists() {
        true => Err(exists(path)),
        false => Ok(()),
    }
}

fn exists(path: &Path) -> Failure {
    Failure::usage(format!(
        "{} already exists and will not be overwritten: move it away, or use another --dir",
        path.display()
    ))
}

/// Creates a file that only its owner can read, since it may hold a private key.
fn write_new(path: &Path, text: &str) -> Result<(), Failure> {
    let opened = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let written = opened.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => exists(path),
        _ => failed(path, &error),
    })
}

/// Replaces a file atomically: a concurrent reader sees either the old or the new contents.
pub(super) fn replace(path: &Path, text: &str) -> Result<(), Failure> {
    let beside = path.with_extension("new");
    let opened = std::fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&beside);
    let written = opened.and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()
    });
    written.and_then(|()| std::fs::rename(&beside, path)).map_err(|error| failed(path, &error))
}

pub(super) fn failed(path: &Path, error: &std::io::Error) -> Failure {
    Failure::not_done(format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use bellwether_tls::{CertificateIdentity, Files};

    use super::*;

    fn run_in(dir: &Path, what: CertsCommand) -> Result<(), Failure> {
        run(&CertsArgs { dir: dir.to_owned(), days: 30, what })
    }

    fn usage(failed: Result<(), Failure>) -> String {
        match failed {
            Err(Failure::Usage(text)) => text,
            other => panic!("{other:?}"),
        }
    }

    fn broker(id: u32) -> CertsCommand {
        CertsCommand::Broker { id, hosts: vec!["localhost".to_owned(), "127.0.0.1".to_owned()] }
    }

    #[test]
    fn the_ca_and_its_certificates_are_usable_and_readable_only_by_the_owner() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = Uuid::new_v4();
        run_in(dir.path(), CertsCommand::Ca { cluster_id: Some(cluster) }).unwrap();
        run_in(dir.path(), broker(1)).unwrap();
        run_in(dir.path(), CertsCommand::Client { name: "billing".to_owned() }).unwrap();
        let hosts = vec!["zk1.example".to_owned(), "10.0.0.1".to_owned()];
        run_in(dir.path(), CertsCommand::Server { hosts }).unwrap();
        let read = |name: &str| {
            let path = |end| dir.path().join(format!("{name}.{end}"));
            let ca = Some(dir.path().join("ca.crt"));
            Files { certificate: path("crt"), key: path("key"), ca, crl: None }.read().unwrap()
        };
        let name = BrokerName::of(&read("broker-1").chain).unwrap();
        assert_eq!(name, BrokerName { cluster, broker: 1 });
        assert_eq!(CertificateIdentity::of(&read("billing").chain).unwrap().name, "billing");
        assert!(
            BrokerName::of(&read("zk1.example").chain).is_err(),
            "a server certificate names no broker"
        );
        for file in std::fs::read_dir(dir.path()).unwrap() {
            let file = file.unwrap();
            let mode = file.metadata().unwrap().permissions().mode() & 0o777;
            assert_eq!(mode, 0o600, "{:?}", file.path());
        }
    }

    #[test]
    fn revoking_extends_the_crl_and_refuses_certificates_of_another_ca() {
        let directory = tempfile::tempdir().unwrap();
        let (dir, path) = (directory.path(), |name: &str| directory.path().join(name));
        run_in(dir, CertsCommand::Ca { cluster_id: None }).unwrap();
        for name in ["one", "two"] {
            run_in(dir, CertsCommand::Client { name: name.to_owned() }).unwrap();
        }
        let revoke = |names: &[&str]| {
            let certificates = names.iter().map(|name| path(name)).collect();
            run_in(dir, CertsCommand::Revoke { certificates })
        };
        let read = || std::fs::read_to_string(path(REVOKED)).unwrap();
        revoke(&[]).unwrap();
        assert!(read().contains("BEGIN X509 CRL"), "revoking nothing writes an empty CRL");
        revoke(&["one.crt"]).unwrap();
        let shorter = read();
        revoke(&["two.crt", "one.crt"]).unwrap();
        let longer = read();
        assert!(longer.len() > shorter.len() && shorter.len() > 300);

        let other_ca = tempfile::tempdir().unwrap();
        run_in(other_ca.path(), CertsCommand::Ca { cluster_id: None }).unwrap();
        run_in(other_ca.path(), CertsCommand::Client { name: "three".to_owned() }).unwrap();
        let certificates = vec![path("two.crt"), other_ca.path().join("three.crt")];
        let text = usage(run_in(dir, CertsCommand::Revoke { certificates }));
        assert!(text.contains("signed by another CA"), "{text}");
        assert_eq!(read(), longer, "a refused revocation must leave the CRL unchanged");
        std::fs::copy(path(REVOKED), other_ca.path().join(REVOKED)).unwrap();
        let certificates = Vec::new();
        let text = usage(run_in(other_ca.path(), CertsCommand::Revoke { certificates }));
        assert!(text.contains("list was issued by another CA"), "{text}");
        assert!(usage(revoke(&["ca.key"])).contains("not a certificate"));
    }

    #[test]
    fn nothing_is_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        run_in(dir.path(), CertsCommand::Ca { cluster_id: None }).unwrap();
        run_in(dir.path(), broker(1)).unwrap();
        let before = std::fs::read(dir.path().join("broker-1.key")).unwrap();
        for again in [CertsCommand::Ca { cluster_id: None }, broker(1)] {
            let text = usage(run_in(dir.path(), again));
            assert!(text.contains("already exists"), "{text}");
        }
        assert_eq!(std::fs::read(dir.path().join("broker-1.key")).unwrap(), before);
    }

    #[test]
    fn a_missing_ca_error_names_the_command_that_creates_one() {
        let dir = tempfile::tempdir().unwrap();
        let text = usage(run_in(dir.path(), broker(1)));
        assert!(text.contains("bellwether certs ca"), "{text}");
        let text = usage(run_in(dir.path(), CertsCommand::Client { name: "../x".to_owned() }));
        assert!(text.contains("not a valid file name"), "{text}");
    }
}
