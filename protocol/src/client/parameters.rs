//! Parameters: shovels, federation upstreams, limits and operator policies, in RabbitMQ's form.

use std::fmt;

use crate::names::{ParameterName, UserName};
use crate::wire::{wire_enum, wire_struct};

/// What a parameter defines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Component {
    /// A shovel.
    Shovel,
    /// A broker that policies can federate from.
    Upstream,
    /// A list of upstreams.
    UpstreamSet,
    /// The [limits](super::limit) of the virtual host. A put changes only those that it names, and
    /// a negative value removes one.
    VirtualHostLimits,
    /// A policy that caps what declarations and other policies may set.
    OperatorPolicy,
}

wire_enum!(Component "component" {
    Shovel = 1, Upstream = 2, UpstreamSet = 3, VirtualHostLimits = 4, OperatorPolicy = 5,
});

impl Component {
    /// RabbitMQ's name for it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Component::Shovel => "shovel",
            Component::Upstream => "federation-upstream",
            Component::UpstreamSet => "federation-upstream-set",
            Component::VirtualHostLimits => "vhost-limits",
            Component::OperatorPolicy => "operator_policy",
        }
    }

    /// Whether it defines links. The others restrict a virtual host, so only an administrator may
    /// change them.
    #[must_use]
    pub fn is_link(self) -> bool {
        match self {
            Component::Shovel | Component::Upstream | Component::UpstreamSet => true,
            Component::VirtualHostLimits | Component::OperatorPolicy => false,
        }
    }

    /// The inverse of [`Component::name`].
    #[must_use]
    pub fn from_name(name: &str) -> Option<Component> {
        let all = [
            Component::Shovel,
            Component::Upstream,
            Component::UpstreamSet,
            Component::VirtualHostLimits,
            Component::OperatorPolicy,
        ];
        all.into_iter().find(|component| component.name() == name)
    }
}

/// One definition. It prints as its component and name, because its value may hold passwords.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Parameter {
    /// What it defines.
    pub component: Component,
    /// Unique within the component and the virtual host.
    pub name: ParameterName,
    /// The definition, as JSON.
    pub value: String,
    /// The user whose permissions apply to the ends in this cluster. In a put, `None` is the caller.
    /// In a listing, it is a creator that needed no login.
    pub owner: Option<UserName>,
    /// In a listing: passwords in `value` are replaced by `***`.
    pub is_masked: bool,
    /// In a put: the owner and its permissions need not exist yet. The link waits for them.
    pub is_imported: bool,
    /// Where a restored copy of this shovel continues, as JSON. A put applies it only if it creates
    /// the shovel.
    pub progress: Option<String>,
    /// The link has no owner. A URI without a host runs as the stored user that it names, and any
    /// other end in this cluster may use only the link's virtual host. In a put, this applies only
    /// if the caller is an administrator and `owner` is `None`.
    pub is_confined: bool,
    /// Whether an upstream's URI without a virtual host means the upstream's own one, and not `/`.
    /// With `None`, a put chooses that for a new upstream, and keeps an existing one's meaning.
    pub uses_own_host: Option<bool>,
    /// Its links do not run until a restart, or a put without this flag.
    pub is_stopped: bool,
}

wire_struct!(Parameter {
    component, name, value, owner, is_masked, is_imported;
    progress, is_confined, uses_own_host, is_stopped
});

impl Parameter {
    /// A parameter that the caller will own.
    #[must_use]
    pub fn new(component: Component, name: ParameterName, value: String) -> Parameter {
        Parameter {
            component,
            name,
            value,
            owner: None,
            is_masked: false,
            is_imported: false,
            progress: None,
            is_confined: false,
            uses_own_host: None,
            is_stopped: false,
        }
    }
}

impl fmt::Display for Parameter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.component.name(), self.name)
    }
}

impl fmt::Debug for Parameter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
