//! RabbitMQ's tags and rules, and the requests about accounts and virtual hosts.

use bellwether_protocol::client::{AccountRequest, AccountUpdate, Put, tag};

use super::*;

/// A user with these tags and, if there are any, permissions that came from RabbitMQ.
fn imported(tags: &[&str], permissions: Option<[&str; 3]>) -> Access {
    let mut record = user(&[], permissions).record.clone();
    record.tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
    for grant in record.grants.values_mut() {
        grant.rabbitmq = Some(grant.permissions.clone());
    }
    access(Arc::new(User::new(UserName::new("u").unwrap(), record)))
}

#[test]
fn converted_permissions_check_the_default_exchange_by_its_rabbitmq_name() {
    let publishes =
        |write| imported(&[], Some(["", write, ""])).may_publish(&exchange(""), &key("q")).is_ok();
    assert!(publishes(r"amq\.default") && !publishes("q") && !publishes(""));
    let dead_letters = DeadLetters { exchange: Some(exchange("")), routing_key: Some(key("dead")) };
    let declares = |write| {
        imported(&[], Some(["q", write, "q"]))
            .rights()
            .may_declare_queue(&queue("q"), &dead_letters)
    };
    assert!(declares(r"amq\.default").is_ok() && declares("dead").is_err());
}

#[test]
fn only_converted_permissions_relax_passive_declares_and_redeclares() {
    let refused = Err(ErrorBody::not_done(ErrorCode::AccessRefused, "no dead-letter permission"));
    let only_configure = Some(["q", "", ""]);
    for (access, relaxed) in
        [(imported(&[], only_configure), true), (access(user(&[], only_configure)), false)]
    {
        let redeclares = |name| access.rights().may_redeclare(ResourceKind::Queue, name, &refused);
        assert_eq!(access.rights().may_check_existence("other"), relaxed);
        assert_eq!((redeclares("q").is_ok(), redeclares("other").is_ok()), (relaxed, false));
    }
}

#[test]
fn each_account_request_needs_its_tag() {
    let name = |name: &str| UserName::new(name).unwrap();
    let put = |put| AccountRequest::Put { put: Box::new(put), dry_run: true };
    let mut staged = bellwether_protocol::client::PolicyBatch::default();
    let mut capping = staged.clone();
    staged.staged_for = Some(Vec::new());
    capping.operator_policies.push(("cap".parse().unwrap(), "{}".to_owned()));
    let get = |user, secrets| AccountRequest::GetAccount { user, secrets };
    let (pattern, options) = (".*".to_owned(), PolicyOptions::default());
    let policy = Policy { name: PolicyName::new("p").unwrap(), pattern, priority: 0, options };
    let any = Permissions { configure: ".*".into(), write: ".*".into(), read: ".*".into() };
    let everyone =
        ["other", tag::MANAGEMENT, tag::POLICYMAKER, tag::MONITORING, tag::ADMINISTRATOR];
    let administrator = &[tag::ADMINISTRATOR][..];
    for (request, allowed) in [
        (get(None, false), &everyone[..]),
        (get(Some(name("u")), false), &everyone),
        (AccountRequest::ListVirtualHosts { after: None }, &everyone),
        (AccountRequest::ListPolicyDetails, &everyone[1..]),
        (AccountRequest::ListLimits, &everyone[1..]),
        (put(Put::Policy(policy.into())), &[tag::POLICYMAKER, tag::ADMINISTRATOR]),
        (put(Put::Policies(Default::default())), &[tag::POLICYMAKER, tag::ADMINISTRATOR]),
        (put(Put::Policies(capping)), administrator),
        (put(Put::Policies(staged)), administrator),
        (get(None, true), administrator),
        (get(Some(name("other")), false), administrator),
        (AccountRequest::ListAccounts { after: None, secrets: false }, administrator),
        (put(Put::Account(AccountUpdate::new(name("u")))), administrator),
        (put(Put::Grant(name("u"), Grant::new(VirtualHost::default(), any))), administrator),
        (put(Put::VirtualHost(VirtualHost::default(), None)), administrator),
        (AccountRequest::DeleteVirtualHost(VirtualHost::default()), administrator),
    ] {
        let request = Request::Accounts(request);
        let passes =
            |tag: &&str| imported(&[tag], Some([".*"; 3])).rights().check(&request).is_ok();
        assert_eq!(everyone.into_iter().filter(passes).collect::<Vec<_>>(), allowed, "{request:?}");
    }
}

#[test]
fn the_new_tags_reach_no_further_than_the_virtual_hosts_with_permissions() {
    let tags = [tag::MANAGEMENT, tag::POLICYMAKER, tag::IMPERSONATOR];
    let access = imported(&tags, Some(["q", "", ""]));
    assert!(access.rights().can_see("other"));
    assert!(access.rights().may_read(&QueueName::new("other").unwrap()).is_err());
    assert!(!imported(&[tag::IMPERSONATOR], Some(["q", "", ""])).rights().can_see("other"));
    assert!(!imported(&tags, None).rights().can_see("q"));
    assert!(access.rights().in_host(&VirtualHost::new("other").unwrap()).is_none());
    let elsewhere = imported(&[tag::POLICYMAKER, tag::MONITORING], None);
    assert!(elsewhere.rights().may_change_policies().is_err());
    assert!(access.rights().may_impersonate());
    assert!(!imported(&[tag::ADMINISTRATOR], None).rights().may_impersonate());
}

#[test]
fn storing_a_standard_exchange_needs_permissions_in_the_virtual_host() {
    let request = Request::Amqp(AmqpRequest::DeclareExchange {
        exchange: exchange("amq.direct"),
        options: ExchangeKind::Direct.into(),
        declaration: AmqpDeclaration { durable: true, arguments: "{}".to_owned() },
    });
    assert!(imported(&[], Some([""; 3])).rights().check(&request).is_ok());
    assert!(imported(&[tag::MONITORING], None).rights().check(&request).is_err());
}
