//! The requests about set-aside messages and orphaned logs, and their results.

use bellwether_protocol::client::{
    Leftovers, LeftoversRequest, LeftoversResponse, Request, Response, SetAsideFile, SetAsidePage,
    WaitingReplica,
};

use super::*;

pub fn requests() -> [(&'static str, Request); 5] {
    let steps = [
        ("LeftoversList", LeftoversRequest::List(Some(name("q")))),
        ("LeftoversRead", LeftoversRequest::Read { file: "f".to_owned(), from: (9, Offset(3)) }),
        ("LeftoversDiscardFile", LeftoversRequest::DiscardFile("f".to_owned())),
        ("LeftoversDiscardWaiting", LeftoversRequest::DiscardWaiting(queue())),
        ("LeftoversDropOrphan", LeftoversRequest::DropOrphan(queue())),
    ];
    steps.map(|(name, step)| (name, Request::Leftovers(Box::new(step))))
}

pub fn responses() -> [(&'static str, Response); 3] {
    let named = || (Default::default(), name("q"));
    let mut file = SetAsideFile::new("f".to_owned(), queue(), 9);
    file.queue = Some(named());
    file.messages = Some(2);
    let mut listed = Leftovers::default();
    listed.files.push(file);
    listed.waiting.push(WaitingReplica::new(queue(), named(), "w".to_owned()));
    listed.orphans.push((queue(), 5));
    let mut page = SetAsidePage::default();
    page.epoch = Epoch(4);
    page.next = Some((9, Offset(3)));
    let results = [
        ("LeftoversDone", LeftoversResponse::Done),
        ("LeftoversListed", LeftoversResponse::Listed(listed)),
        ("LeftoversPage", LeftoversResponse::Page(page)),
    ];
    results.map(|(name, result)| (name, Response::Leftovers(Box::new(result))))
}
