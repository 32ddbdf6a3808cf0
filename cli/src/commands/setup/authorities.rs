//! What all machines of a cluster derive from: its id, its two CAs and its ZooKeeper login.

use bellwether_tls::make::Authority;
use uuid::Uuid;

use super::directory::Directory;
use crate::commands::certs::{CA_VALIDITY, CLUSTER_ID, refused};
use crate::outcome::Failure;

const LOGIN: &str = "zookeeper-auth";

pub struct Authorities {
    pub cluster: Uuid,
    /// Signs brokers and clients. `bellwether certs` can use its files.
    pub brokers: Authority,
    /// Signs only ZooKeeper's servers, so that no client's certificate can join the quorum.
    pub ensemble: Authority,
    /// The value of `zookeeper-auth`.
    pub login: String,
}

impl Authorities {
    pub fn create(dir: &Directory, cluster: Uuid) -> Result<Authorities, Failure> {
        for (file, name) in [("ca", "Bellwether cluster"), ("zookeeper-ca", "ZooKeeper of")] {
            let authority = Authority::new(&format!("{name} {cluster}"), CA_VALIDITY);
            dir.write_pair(file, authority.map_err(refused)?.pair())?;
        }
        dir.write(CLUSTER_ID, &format!("{cluster}\n"))?;
        dir.write(LOGIN, &format!("bellwether:{}\n", random_password()))?;
        Authorities::open(dir)
    }

    pub fn open(dir: &Directory) -> Result<Authorities, Failure> {
        let id = dir.path(CLUSTER_ID);
        if !dir.has(CLUSTER_ID) {
            return Err(Failure::usage(format!(
                "{} is missing: put its directory back, because the cluster trusts only the CAs in \
                 it",
                id.display()
            )));
        }
        Ok(Authorities {
            cluster: Uuid::try_parse(dir.read(CLUSTER_ID)?.trim())
                .map_err(|_| Failure::usage(format!("{} does not contain a UUID", id.display())))?,
            brokers: Authority::open(dir.read_pair("ca")?).map_err(refused)?,
            ensemble: Authority::open(dir.read_pair("zookeeper-ca")?).map_err(refused)?,
            login: dir.read(LOGIN)?.trim().to_owned(),
        })
    }

    /// Writes the certificates of both CAs, without their keys.
    pub fn write_certificates(&self, dir: &Directory) -> Result<(), Failure> {
        dir.write_if_missing("ca.crt", &self.brokers.pair().certificate)?;
        dir.write_if_missing("zookeeper-ca.crt", &self.ensemble.pair().certificate)
    }
}

/// 128 bits from a cryptographically secure generator.
pub fn random_password() -> String {
    format!("{:032x}", rand::random::<u128>())
}
