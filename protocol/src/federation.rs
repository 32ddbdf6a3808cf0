//! The exchange type through which a downstream broker federates an exchange of this one.
//!
//! It is a fanout exchange that skips the messages which have travelled far enough, or have been at
//! the downstream before. Like a [hash exchange](crate::hash_exchange), it is stored as a fanout
//! exchange with its type among the arguments.

use crate::headers::{HeaderValue, Headers};

/// The type's name in AMQP.
pub const UPSTREAM_TYPE: &str = "x-federation-upstream";
/// The exchange argument for [`Downstream::max_hops`].
pub const MAX_HOPS: &str = "x-max-hops";
/// The exchange argument for [`Downstream::cluster`].
pub const DOWNSTREAM_NAME: &str = "x-downstream-name";
/// The exchange argument for [`Downstream::virtual_host`].
pub const DOWNSTREAM_HOST: &str = "x-downstream-vhost";
/// The header with one table for each link that a message has crossed, the latest first.
pub const RECEIVED_FROM: &str = "x-received-from";
/// The argument of a binding that a link has made. It limits how much further the binding travels.
pub const BOUND_FROM: &str = "x-bound-from";

/// The broker that an upstream exchange collects messages for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Downstream {
    /// The most links that a message may have crossed on its arrival there.
    pub max_hops: u64,
    /// Its cluster's name.
    pub cluster: String,
    /// Its virtual host, if it states one.
    pub virtual_host: Option<String>,
}

impl Downstream {
    /// Whether a message with these headers goes to it.
    #[must_use]
    pub fn wants(&self, headers: &Headers) -> bool {
        let Some(HeaderValue::List(hops)) = headers.0.get(RECEIVED_FROM) else { return true };
        self.wants_after(hops.iter().map(|hop| (text(hop, "cluster-name"), text(hop, "vhost"))))
    }

    /// Whether a message that came from these clusters and virtual hosts goes to it.
    pub fn wants_after<'a>(
        &self,
        mut hops: impl ExactSizeIterator<Item = (Option<&'a str>, Option<&'a str>)>,
    ) -> bool {
        (hops.len() as u64) < self.max_hops
            && !hops.any(|(cluster, host)| {
                cluster == Some(self.cluster.as_str())
                    && self.virtual_host.as_deref().is_none_or(|own| host == Some(own))
            })
    }
}

fn text<'a>(hop: &'a HeaderValue, name: &str) -> Option<&'a str> {
    let HeaderValue::Map(hop) = hop else { return None };
    let HeaderValue::Text(text) = hop.get(name)? else { return None };
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_stops_at_the_hop_limit_and_never_returns() {
        let virtual_host = Some("/".to_owned());
        let downstream = Downstream { max_hops: 2, cluster: "a".to_owned(), virtual_host };
        let wants = |hops: &[(&str, &str)]| {
            let hop = |(cluster, host): &(&str, &str)| {
                let entries = [("cluster-name", *cluster), ("vhost", *host)];
                let entries =
                    entries.map(|(name, text)| (name.into(), HeaderValue::Text(text.into())));
                HeaderValue::Map(entries.into())
            };
            let hops = HeaderValue::List(hops.iter().map(hop).collect());
            downstream.wants(&Headers([(RECEIVED_FROM.to_owned(), hops)].into()))
        };
        assert!(downstream.wants(&Headers::default()));
        assert!(wants(&[("b", "/")]) && wants(&[("a", "other")]));
        assert!(!wants(&[("a", "/")]) && !wants(&[("b", "/"), ("c", "/")]));
    }
}
