//! Maps ZooKeeper errors to definite or undecided outcomes. An error that is not known to be
//! definite is undecided.

use zookeeper_client as zk;

use crate::coordinator::{Conflict, ReadError, WriteError};

/// The advice given when an ACL denies this session.
const ACL_DENIED_HINT: &str = "its ACL permits only other ZooKeeper logins: use the login that the \
    cluster was created with (--zookeeper-auth, or BELLWETHER_ZOOKEEPER_AUTH)";

/// The advice given when the server has attached no identity to a session that logged in.
pub(super) const NO_LOGIN_HINT: &str = "ZooKeeper ignored the login: for SASL, its servers need \
    authProvider.sasl=org.apache.zookeeper.server.auth.SASLAuthenticationProvider, a JAAS file \
    that lists the user, and -Dzookeeper.fips-mode=false, without which version 3.9.6 and later \
    turn DIGEST-MD5 off";

/// The advice given when the server fails a request for a persistent watch.
pub(super) const NO_WATCHES_HINT: &str = "ZooKeeper refuses persistent watches, as it does with \
    WatchManagerOptimized: remove watchManagerName from its servers' configuration, and restart them";

pub(super) fn read_error(error: zk::Error) -> ReadError {
    match error {
        zk::Error::NoAuth => {
            ReadError::Denied(format!("a document may not be read: {ACL_DENIED_HINT}"))
        }
        // The library also reports this by its own clock, so the session layer checks with the
        // servers.
        zk::Error::SessionExpired => ReadError::SessionOver,
        other => ReadError::Unavailable(other.to_string()),
    }
}

pub(super) fn write_error(error: zk::MultiWriteError) -> WriteError {
    match error {
        zk::MultiWriteError::OperationFailed { index, source } => step_error(index, source),
        zk::MultiWriteError::RequestFailed { source } => request_error(source),
    }
}

fn step_error(index: usize, source: zk::Error) -> WriteError {
    let refused = |conflict| WriteError::Refused { index, conflict };
    match source {
        zk::Error::BadVersion => refused(Conflict::VersionMoved),
        zk::Error::NodeExists => refused(Conflict::Exists),
        // An ephemeral cannot have children. Report that as a missing parent.
        zk::Error::NoNode | zk::Error::NoChildrenForEphemerals => refused(Conflict::Missing),
        zk::Error::NotEmpty => refused(Conflict::HasChildren),
        zk::Error::NoAuth => WriteError::Invalid(format!(
            "step {index}: a document may not be written: {ACL_DENIED_HINT}"
        )),
        zk::Error::InvalidAcl => {
            WriteError::Invalid(format!("step {index}: the ACL requires a login"))
        }
        zk::Error::BadArguments(reason) => WriteError::Invalid(format!("step {index}: {reason}")),
        zk::Error::QuotaExceeded => {
            WriteError::Invalid(format!("step {index}: over a quota set in ZooKeeper"))
        }
        other => request_error(other),
    }
}

fn request_error(source: zk::Error) -> WriteError {
    match source {
        zk::Error::SessionExpired => WriteError::SessionOver,
        zk::Error::NoAuth => {
            WriteError::Invalid(format!("a document may not be written: {ACL_DENIED_HINT}"))
        }
        // Connection loss appears as `ConnectionLoss`, as `Custom` with the socket error, as
        // `ClientClosed`, or as an internal error when the library's task is stopped. In each case
        // the write may have been applied.
        other => WriteError::Undecided(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_no_auth_error_names_the_zookeeper_auth_flag() {
        let read = read_error(zk::Error::NoAuth).to_string();
        let write = step_error(0, zk::Error::NoAuth).to_string();
        for text in [read, write] {
            assert!(text.contains("--zookeeper-auth"), "{text}");
        }
    }
}
