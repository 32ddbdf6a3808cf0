//! The login service provider: an HTTP service that decides logins and permissions, with the
//! requests and answers of RabbitMQ's `rabbitmq_auth_backend_http`.

mod answers;
mod client;
mod user;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bellwether_protocol::client::tag;
use bellwether_protocol::names::UserName;

use self::answers::Answers;
pub use self::answers::{BLOCKED_THREADS_MAX, Lane, Questions, Wait};
use self::client::{Client, Endpoint, Question, Verdict};
pub use self::user::ServiceUser;
use crate::settings::ServiceSettings;
use crate::{Grants, Identity, LoginContext, LoginError, Provider, ProviderKind};

/// As in RabbitMQ, a login lasts as long as its connection. Its password may be good only once.
const LOGIN_LIFETIME: Duration = Duration::from_hours(100 * 365 * 24);

pub struct LoginService {
    client: Arc<Client>,
    answers: Arc<Answers>,
}

impl LoginService {
    pub(crate) fn open(settings: &ServiceSettings, files: &Path) -> Result<LoginService, String> {
        let client = Arc::new(Client::open(settings, files)?);
        let answers = Arc::new(Answers::new(settings, Arc::clone(&client))?);
        Ok(LoginService { client, answers })
    }
}

#[async_trait]
impl Provider for LoginService {
    fn kind(&self) -> ProviderKind {
        ProviderKind::Service
    }

    async fn authenticate(&self, user: &str, password: &str) -> Result<Identity, LoginError> {
        self.authenticate_in(LoginContext::default(), user, password).await
    }

    async fn authenticate_in(
        &self,
        context: LoginContext<'_>,
        user: &str,
        password: &str,
    ) -> Result<Identity, LoginError> {
        let wrong = |why: &str| LoginError::WrongCredentials(why.to_owned());
        let name = UserName::new(user).map_err(|_| wrong("the user name is invalid"))?;
        // A service takes a missing password for a verified certificate, and may not tell an empty
        // one from that.
        if password.is_empty() && !context.has_certificate {
            return Err(wrong("the password is empty"));
        }
        let question = Question::new(Endpoint::User)
            .with("username", user)
            .with("vhost", context.vhost)
            .with("client_id", context.client_id)
            .with("password", (!context.has_certificate).then_some(password));
        let tags = match self.client.ask(&question).await? {
            Verdict::Allow { tags } => tags,
            refusal @ (Verdict::Deny { .. } | Verdict::Forbidden(_) | Verdict::Rejected(_)) => {
                let text = "the login service denies this user or its password";
                return Err(wrong(&format!("{text}{}", refusal.explanation())));
            }
        };
        let known_tags = tags.split(' ').filter(|name| tag::ALL.contains(name));
        let grants = Grants::parse(known_tags.map(|name| format!("tag:{name}")));
        let service = ServiceUser::new(Arc::clone(&self.answers), user, tags, context.client_id);
        Ok(Identity {
            provider: ProviderKind::Service,
            name,
            subject: user.to_owned(),
            grants: Arc::new(grants),
            service: Some(Arc::new(service)),
            expires_at: SystemTime::now() + LOGIN_LIFETIME,
            recheck_at: None,
        })
    }
}

fn unavailable(detail: impl ToString) -> LoginError {
    LoginError::unavailable(ProviderKind::Service, &detail.to_string())
}
