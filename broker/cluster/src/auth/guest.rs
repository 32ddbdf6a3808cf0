//! The refusal of `guest` from another machine. RabbitMQ's image admits that login, so clients and
//! operators need to be told how to get it.

use std::net::IpAddr;

use bellwether_protocol::names::UserName;

/// Short enough for the 255 bytes of an AMQP reply text.
const REFUSAL: &str = "unknown user or wrong password. guest is refused from other machines \
                       unless you create that user: with `bellwether user add`, or with \
                       RABBITMQ_DEFAULT_USER=guest at the image's first start";

/// The text for a failed login, if the user is a remote guest. It does not depend on whether the
/// user exists, which prevents user enumeration.
pub fn remote_guest_refusal(user: Option<&UserName>, from: Option<IpAddr>) -> Option<&'static str> {
    (user?.as_str() == "guest" && !from?.is_loopback()).then_some(REFUSAL)
}
