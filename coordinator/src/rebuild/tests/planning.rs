//! The histories in which a plan could lose a message (G1) or bring back a deleted one (G8).

use super::*;
use crate::rebuild::plan::{Plan, Risk};
use crate::records::BindingsRecord;

fn plan(reports: &[Report]) -> Plan {
    Plan::new(reports, 0, 0).unwrap()
}

fn new_state(plan: &Plan) -> QueueState {
    QueueState::parse(&plan.documents[&paths::queue_state(QUEUE)]).unwrap()
}

fn log(report: &mut Report) -> &mut LogReport {
    report.logs.get_mut(&QUEUE.0).unwrap()
}

/// Broker 3 left the ISR, and then won epochs 2 and 3 in an outdated tree.
fn forked(end: u64) -> [Report; 3] {
    let real = |id| report(id, 5, &state(&[1, 2], &[1, 2]), &[(1, 0), (2, 10)], 20);
    let mut stale = report(3, 99, &state(&[1, 3, 3], &[2, 3]), &[(1, 0), (2, 4), (3, 5)], end);
    stale.copy.position.as_mut().unwrap().followed_outdated = true;
    [real(1), real(2), stale]
}

#[test]
fn last_epoch_and_log_end_choose_the_leader_whatever_the_copied_isr_says() {
    let copied = state(&[1], &[1, 2]);
    let plan = plan(&[
        report(1, 9, &copied, &[(1, 0)], 50),
        report(2, 1, &copied, &[(1, 0), (4, 10)], 11),
        report(3, 1, &copied, &[(1, 0), (4, 10)], 12),
    ]);
    let state = new_state(&plan);
    assert_eq!((state.isr, state.leader, state.min_isr), (vec![member(3)], None, 2));
    assert!(state.epoch > Epoch(4) && !plan.needs_force());
}

#[test]
fn epochs_of_an_outdated_tree_neither_win_nor_stay_in_use() {
    let planned = plan(&forked(6));
    assert_eq!(new_state(&planned).isr, [1, 2].map(member));
    assert!(planned.source != BrokerId(3) && !planned.needs_force());
    let page = paths::all_superseded().child("0");
    assert_eq!(planned.documents[&page], to_json(&[(QUEUE.0, member(3).store.0)]));
    assert_eq!(plan(&forked(7)).queues[0].risk, Some(Risk::Forked));

    // ZooKeeper is lost again before broker 3 has replaced its log.
    let mut again = healthy();
    again[2].logs = forked(6)[2].logs.clone();
    copy::edit(&mut again[2].copy.documents, vec![set(page.clone(), &planned.documents[&page])]);
    assert_eq!(new_state(&plan(&again)).isr, [1, 2].map(member));
}

/// G22: a forced leader logs its consumers even if it stores no message.
#[test]
fn bookkeeping_records_of_an_outdated_tree_need_no_force() {
    for (content_end, risk) in [(4, None), (7, Some(Risk::Forked))] {
        let mut reports = forked(8);
        set_details(&mut reports[2], LogDetails { content_end, high_watermark: 8 });
        let planned = plan(&reports);
        assert_eq!(planned.queues[0].risk, risk);
        assert_eq!(new_state(&planned).history.taint().is_some(), risk.is_some());
        assert!(planned.documents.contains_key(&paths::all_superseded().child("0")));
    }
}

/// G22: both intact ISR members have lost the last record.
#[test]
fn checkpoint_of_a_corrupt_log_proves_a_loss() {
    for (high_watermark, risk) in [(10, None), (11, Some(Risk::Shortened))] {
        let mut reports = healthy();
        log(&mut reports[0]).is_corrupt = true;
        log(&mut reports[0]).end = 11;
        set_details(&mut reports[0], LogDetails { content_end: 11, high_watermark });
        assert_eq!(plan(&reports).queues[0].risk, risk);
    }
}

#[test]
fn broker_that_used_an_outdated_tree_still_wins_with_the_longest_real_log() {
    let real = |id| report(id, 5, &state(&[1], &[3]), &[(1, 0)], 2);
    assert_eq!(new_state(&plan(&[real(1), real(2), forked(9)[2].clone()])).isr, [member(3)]);
}

#[test]
fn writes_after_the_newest_copy_apply_in_order_and_older_copies_add_nothing() {
    let (mut reports, user) = (healthy(), |name| paths::users().child(name));
    copy::edit(&mut reports[0].copy.documents, vec![set(user("old"), "{}")]);
    reports[0].copy.apply(Change::Written(revision(2), vec![set(user("old"), "{}")]));
    reports[0].copy.apply(Change::Written(revision(5), vec![(user("brief").0, None)]));
    let added = vec![set(user("brief"), "{}"), set(user("new"), "{}")];
    reports[1].copy.apply(Change::Written(revision(4), added));
    let users = plan(&reports).documents.into_keys().filter(|it| it.is_within(&paths::users()));
    assert_eq!(Vec::from_iter(users), [user("new")]);
}

/// Broker 1 returns after the backup, and ZooKeeper is rolled back before it has read the tree.
#[test]
fn copy_of_a_broker_that_had_just_returned_brings_back_no_withdrawn_user() {
    let user = |name| paths::users().child(name);
    let users = |written| {
        let mut reports = healthy();
        copy::edit(&mut reports[0].copy.documents, vec![set(user("old"), "{}")]);
        reports[0].copy.apply(Change::Written(revision(written), vec![set(user("new"), "{}")]));
        for report in &mut reports[1..] {
            report.copy.position.as_mut().unwrap().followed_outdated = true;
        }
        let all = plan(&reports).documents.into_keys();
        Vec::from_iter(all.filter(|it| it.is_within(&paths::users())))
    };
    assert_eq!(users(4), [user("new")]);
    // It missed nothing, so the others' higher revisions are of the outdated tree.
    assert_eq!(users(2), [user("new"), user("old")]);
}

/// Brokers 1 and 3 take turns writing, and the backup lacks only the last write of broker 3.
#[test]
fn writes_that_no_copy_had_read_before_the_backup_are_kept() {
    let user = |name| paths::users().child(name);
    for revision_of_broker_2 in [2, 4] {
        let mut reports = healthy();
        reports[1].copy.revision = Some(revision(revision_of_broker_2));
        for report in &mut reports {
            copy::edit(&mut report.copy.documents, vec![set(user("withdrawn"), "{}")]);
            report.copy.position.as_mut().unwrap().followed_outdated = report.broker != 3;
        }
        for (broker, number, edit) in [
            (3, 5, set(user("first"), "{}")),
            (1, 6, (user("withdrawn").0, None)),
            (3, 7, set(user("last"), "{}")),
            (1, 7, set(user("outdated"), "{}")),
            (1, 8, (user("first").0, None)),
        ] {
            reports[broker - 1].copy.apply(Change::Written(revision(number), vec![edit]));
        }
        let users = plan(&reports).documents.into_keys().filter(|it| it.is_within(&paths::users()));
        assert_eq!(Vec::from_iter(users), [user("first"), user("last")]);
    }
}

/// No copy has read the new queue, and the backup lacks broker 2's election.
#[test]
fn follower_of_a_new_queue_is_judged_by_the_last_election() {
    let first = state(&[3], &[1, 2, 3]);
    let mut reports = [1, 2, 3].map(|id| report(id, 1, &first, &[(1, 0), (2, 1)], 102));
    for report in &mut reports {
        let documents = [paths::queue(QUEUE), paths::queue_state(QUEUE)]
            .map(|path| report.copy.documents.remove_entry(&path.0).unwrap());
        report.copy.apply(Change::Pinned(None, documents.into()));
        report.copy.position.as_mut().unwrap().followed_outdated = report.broker != 2;
    }
    (log(&mut reports[2]).epochs, log(&mut reports[2]).end) = (vec![(1, 0)], 1);
    let elected = set(paths::queue_state(QUEUE), state(&[3, 2], &[1, 2]).to_bytes());
    reports[1].copy.apply(Change::Written(revision(4), vec![elected]));
    let plan = plan(&reports);
    assert_eq!((plan.queues[0].risk, new_state(&plan).isr), (None, [1, 2].map(member).into()));
}

#[test]
fn log_brings_its_queue_back_unless_it_has_a_tombstone_or_its_store_was_given_up() {
    let mut reports = healthy();
    reports[2].copy.documents.retain(|path, _| !path.starts_with("/queues"));
    assert_eq!(plan(&reports).queues.len(), 1);

    let mut deleted = reports.clone();
    let tombstone = format!(r#"{{"queue":"{QUEUE}","virtual_host":"/","name":"orders"}}"#);
    copy::edit(&mut deleted[2].copy.documents, vec![set(paths::deleted(QUEUE), tombstone)]);
    assert_eq!(plan(&deleted).queues, []);
    assert!(plan(&deleted).documents.contains_key(&paths::deleted(QUEUE)));

    reports[0].logs.clear();
    reports[2].copy.documents.remove(&paths::store(BrokerId(2)).0);
    assert_eq!(plan(&reports).queues, []);
}

#[test]
fn redeclared_queue_takes_the_name() {
    let (mut reports, id) = (healthy(), QueueId(Uuid::from_u128(199)));
    let new_log = log(&mut reports[0]).clone();
    reports.iter_mut().for_each(|report| report.logs.clear());
    reports[0].logs.insert(id.0, new_log);
    let documents = queue(id, "orders", &state(&[1], &[1]));
    let documents = documents.into_iter().map(|(path, value)| (path, value.unwrap()));
    reports[0].copy.apply(Change::Pinned(None, documents.collect()));
    let plan = plan(&reports);
    assert_eq!([id, QUEUE].map(|it| plan.documents.contains_key(&paths::queue(it))), [true, false]);
}

#[test]
fn missing_or_replaced_disks_need_force_and_taint_only_queues_without_an_in_sync_replica() {
    let mut reports = healthy();
    reports[1].store = Uuid::from_u128(77);
    let planned = plan(&reports[..2]);
    assert_eq!(planned.missing, [2, 3].map(BrokerId));
    assert!(planned.needs_force() && planned.queues[0].risk.is_none());

    let planned = plan(&[report(1, 1, &state(&[2], &[2, 3]), &[(1, 0)], 5)]);
    assert_eq!(planned.queues[0].risk, Some(Risk::NoInSyncReplica));
    assert!(new_state(&planned).history.unclean_election.is_some());
}

#[test]
fn corrupt_log_never_wins_and_is_not_replaced_by_an_empty_one() {
    let mut reports = healthy();
    (log(&mut reports[0]).is_corrupt, log(&mut reports[0]).end) = (true, 99);
    assert_eq!(new_state(&plan(&reports)).isr, [2, 3].map(member));
    reports[1..].iter_mut().for_each(|report| report.logs.clear());
    assert_eq!(new_state(&plan(&reports)).isr, [member(1)]);
}

#[test]
fn store_that_missed_a_rebuild_takes_no_part_in_the_next() {
    let mut reports = healthy();
    log(&mut reports[2]).epochs.push((9, 5));
    let newer = &mut reports[0].copy;
    newer.position = Some(Position { generation: 2, fenced_below: 2, ..Position::default() });
    newer.revision = Some(Revision { generation: 2, ..revision(0) });
    newer.documents.remove(&paths::store(BrokerId(3)).0);
    let plan = plan(&reports);
    assert_eq!((new_state(&plan).isr, plan.generation.number), ([1, 2].map(member).into(), 3));
}

#[test]
fn exchange_keeps_its_pages_of_bindings() {
    let mut reports = healthy();
    let id = bellwether_protocol::ids::QueueId(uuid::Uuid::from_u128(0xe1));
    let path = paths::exchange(&Default::default(), &"gateway".parse().unwrap());
    let exchange = format!(r#"{{"kind":"fanout","pages":"{id}"}}"#);
    let page = r#"{"bindings":[{"exchange":"users","routing_key":"k"}],"exact_from":0}"#;
    let edits = vec![set(path, exchange.as_str()), set(paths::bindings(id), page)];
    copy::edit(&mut reports[2].copy.documents, edits);
    assert_eq!(plan(&reports).documents[&paths::bindings(id)], page);
}

#[test]
fn page_table_names_the_versions_of_the_new_pages() {
    let mut reports = healthy();
    let first = r#"{"bindings":[],"pages":{"open":2,"versions":[70,0]}}"#;
    copy::edit(&mut reports[2].copy.documents, vec![set(paths::bindings(QUEUE), first)]);
    let documents = plan(&reports).documents;
    let table = BindingsRecord::parse(&documents[&paths::bindings(QUEUE)]).unwrap().pages.unwrap();
    assert_eq!(table.versions, [0, 0]);
    assert!(documents.contains_key(&paths::bindings_page(QUEUE, 2)));
}

#[test]
fn only_passwords_under_another_key_need_force() {
    for sealed in [None, Some(vec![1])] {
        let (mut reports, is_sealed) = (healthy(), sealed.is_some());
        let secret = Value::Secret { redacted: Some(b"{}".to_vec()), sealed };
        reports[2].copy.documents.insert("/users/shop".to_owned(), secret);
        let plan = plan(&reports);
        assert_eq!((plan.without_password.len(), plan.needs_force()), (1, is_sealed));
    }
}
