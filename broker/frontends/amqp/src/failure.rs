//! Why a channel or a connection is closed.

use bellwether_amqp::{Exception, Method};

/// An exception, with the class and method that caused it.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub exception: Exception,
    pub method: (u16, u16),
}

impl Failure {
    pub fn channel_close(&self) -> Method {
        let reply_code = self.exception.code.number();
        let reply_text = self.exception.reply_text();
        let (class_id, method_id) = self.method;
        Method::ChannelClose { reply_code, reply_text, class_id, method_id }
    }

    pub fn connection_close(&self) -> Method {
        let reply_code = self.exception.code.number();
        let reply_text = self.exception.reply_text();
        let (class_id, method_id) = self.method;
        Method::ConnectionClose { reply_code, reply_text, class_id, method_id }
    }
}

impl From<Exception> for Failure {
    fn from(exception: Exception) -> Failure {
        Failure { exception, method: (0, 0) }
    }
}
