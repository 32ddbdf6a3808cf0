//! Requests for sessions and retained messages, and their results.

use bellwether_protocol::client::{
    MovedMessage, Request, Response, RetainedMessage, SessionSummary, SessionsRequest,
    SessionsResponse, SnapshotPart, TopicPage, TopicQuery, TopicTotals,
};

use super::*;

pub fn requests() -> [(&'static str, Request); 9] {
    let query = || TopicQuery { filter: "f".to_owned(), after: "a".to_owned(), limit: 9 };
    let requests = [
        ("SessionsTotals", SessionsRequest::Totals),
        ("SessionsList", SessionsRequest::Sessions(query())),
        ("SessionsRetained", SessionsRequest::Retained(query())),
        ("SessionsDelete", SessionsRequest::DeleteSession("c".to_owned())),
        ("SessionsDeleteRetained", SessionsRequest::DeleteRetained("f".to_owned())),
        (
            "SessionsDeleteOffline",
            SessionsRequest::DeleteOffline { filter: "f".to_owned(), offline_ms: 9, dry_run: true },
        ),
        ("SessionsExport", SessionsRequest::Export { id: 7, offset: 2 }),
        ("SessionsImport", SessionsRequest::Import(part())),
        (
            "SessionsAppend",
            SessionsRequest::Append(MovedMessage {
                client_id: "c".to_owned(),
                topic: "t".to_owned(),
                headers: None,
                ttl_ms: Some(9),
                body: "b".into(),
            }),
        ),
    ];
    requests.map(|(label, request)| (label, Request::Sessions(Box::new(request))))
}

pub fn responses() -> [(&'static str, Response); 6] {
    let mut totals = TopicTotals::new(name("v"));
    (totals.sessions, totals.connected, totals.subscriptions, totals.pending) = (1, 2, 3, 4);
    (totals.retained, totals.bytes, totals.bytes_max) = (5, 6, 7);
    let mut session = SessionSummary::new("c".to_owned(), "u".to_owned());
    (session.is_persistent, session.expires_ms) = (true, Some(9));
    (session.subscriptions, session.filters) = (1, vec![("f".to_owned(), 2)]);
    (session.pending, session.pending_bytes, session.dropped) = (3, 4, 5);
    let mut retained = RetainedMessage::new("t".to_owned());
    (retained.qos, retained.bytes, retained.preview) = (2, 1, Bytes::from_static(b"m"));
    let next = Some("c".to_owned());
    let results = [
        ("SessionsTotals", SessionsResponse::Totals(vec![totals])),
        ("SessionsList", SessionsResponse::Sessions(TopicPage { items: vec![session], next })),
        (
            "SessionsRetained",
            SessionsResponse::Retained(TopicPage { items: vec![retained], next: None }),
        ),
        ("SessionsChanged", SessionsResponse::Changed(3)),
        ("SessionsExported", SessionsResponse::Exported(part())),
        ("SessionsReceived", SessionsResponse::Received(64)),
    ];
    results.map(|(label, result)| (label, Response::Sessions(Box::new(result))))
}

fn part() -> SnapshotPart {
    SnapshotPart { id: 7, total: 3, offset: 2, bytes: Bytes::from_static(b"s") }
}
