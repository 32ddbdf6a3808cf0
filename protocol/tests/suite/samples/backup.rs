//! The steps of a backup and a restore, and their results.

use bellwether_protocol::client::{
    BackupRequest, BackupResponse, BackupStep, QueueOutline, Request, Response, SavedCursor,
};
use bellwether_protocol::saved::{Departure, DepartureReason, SavedPage, SavedRun, SavedState};

use super::*;

pub fn requests() -> [(&'static str, Request); 12] {
    let within = OffsetRange::new(Offset(1), Offset(9));
    let steps = [
        ("BackupOutline", BackupStep::Outline),
        ("BackupPause", BackupStep::Pause(7)),
        ("BackupRenew", BackupStep::Renew(7)),
        ("BackupResume", BackupStep::Resume(7)),
        ("BackupExport", BackupStep::Export { in_transfer: true, within }),
        ("BackupPrepareStream", BackupStep::PrepareStream { first: Offset(3), cursors: cursors() }),
        (
            "BackupImport",
            BackupStep::Import { restore: 7, stored: 2, keeps_offsets: false, page: page() },
        ),
        ("BackupExportKeys", BackupStep::ExportKeys { from: Default::default() }),
        ("BackupImportKeys", BackupStep::ImportKeys { page: "k".into() }),
        ("BackupBeginCut", BackupStep::BeginCut(7)),
        ("BackupEndCut", BackupStep::EndCut(7)),
        ("BackupExportCut", BackupStep::ExportCut { holder: 7, within }),
    ];
    let request = |step| Box::new(BackupRequest { queue: name("q"), id: queue(), step });
    steps.map(|(label, step)| (label, Request::Backup(request(step))))
}

pub fn responses() -> [(&'static str, Response); 6] {
    let outline = QueueOutline {
        first: Offset(3),
        end: Offset(9),
        cursors: cursors(),
        max_length: None,
        max_bytes: Some(100),
        max_age_ms: Some(200),
        page_bytes_max: 1024,
    };
    let results = [
        ("BackupDone", BackupResponse::Done),
        ("BackupOutline", BackupResponse::Outline(outline)),
        ("BackupPaused", BackupResponse::Paused { is_quiet: true }),
        ("BackupPage", BackupResponse::Page(page())),
        ("BackupImported", BackupResponse::Imported(3)),
        ("BackupKeys", BackupResponse::Keys { page: "k".into(), next: None }),
    ];
    results.map(|(label, result)| (label, Response::Backup(Box::new(result))))
}

fn cursors() -> Vec<SavedCursor> {
    vec![SavedCursor {
        name: name("c"),
        offset: Offset(4),
        acked: vec![OffsetRange::new(Offset(5), Offset(7))],
    }]
}

fn page() -> SavedPage {
    let departure = Some(Departure {
        reason: DepartureReason::Rejected,
        targets: vec![name("t")],
        time_ms: 50,
        is_stored: true,
    });
    SavedPage(vec![SavedRun {
        first: Offset(1),
        time_ms: 10,
        exchange: name("e"),
        routing_key: name("k"),
        messages: MessageBlock::from_messages([(None, Bytes::from_static(b"m"))]),
        state: SavedState {
            returns: 2,
            retry_ms: Some(20),
            expires_ms: Some(30),
            due_ms: Some(40),
            is_sized: true,
            was_dead_lettered: false,
            departure,
        },
    }])
}
