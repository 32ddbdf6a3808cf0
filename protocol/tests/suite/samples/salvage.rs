//! The requests of a salvage, and their results.

use bellwether_protocol::client::{
    RemnantChunk, RemnantPart, RemnantRequest, Request, Response, SalvageReport, SalvageRequest,
};

use super::*;

pub fn requests() -> [(&'static str, Request); 3] {
    let salvage =
        |accepted| Request::Salvage(Box::new(SalvageRequest { queue: name("q"), accepted }));
    let part = RemnantPart::Batches;
    let read = RemnantRequest { queue: queue(), scan: 7, part, from: Offset(3), position: 9 };
    [
        ("SalvagePreview", salvage(None)),
        ("Salvage", salvage(Some(report()))),
        ("ReadRemnant", Request::ReadRemnant(read)),
    ]
}

pub fn responses() -> [(&'static str, Response); 2] {
    let chunk = RemnantChunk { bytes: Bytes::from_static(b"rest"), is_last: true };
    [("Salvaged", Response::Salvaged(Box::new(report()))), ("Remnant", Response::Remnant(chunk))]
}

fn report() -> SalvageReport {
    let range = |first, end| OffsetRange::new(Offset(first), Offset(end));
    let mut report = SalvageReport::default();
    (report.epoch, report.sources) = (Epoch(4), vec![BrokerId(1), BrokerId(2)]);
    (report.messages, report.may_repeat, report.may_lack_tail) = (10, 5, true);
    (report.lost, report.lost_offsets) = (2, vec![range(3, 5)]);
    (report.unreadable, report.unreadable_offsets) = (1, vec![range(8, 9)]);
    report.renumbered = Some(range(20, 23));
    report.kept_files = vec![(BrokerId(1), "f".to_owned())];
    report
}
