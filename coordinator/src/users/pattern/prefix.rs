//! The literal start of a pattern. A virtual host may have a policy for each of a thousand services,
//! and nearly all of them can be ruled out, or decided, by comparing a name's first bytes.

use std::sync::LazyLock;

use regex_syntax::hir::{Dot, Hir, HirKind, Look, Repetition};

/// `.*`
static ANY_TEXT: LazyLock<Hir> = LazyLock::new(|| {
    let sub = Box::new(Hir::dot(Dot::AnyCharExceptLF));
    Hir::repetition(Repetition { min: 0, max: None, greedy: true, sub })
});

/// What every matching name begins with.
#[derive(Default)]
pub(super) struct Prefix {
    pub bytes: Box<[u8]>,
    /// What may follow, if no regular expression is needed to tell.
    pub rest: Option<Rest>,
}

#[derive(Clone, Copy)]
pub(super) enum Rest {
    Nothing,
    AnyText,
}

impl Prefix {
    /// `whole` is anchored at both ends.
    pub fn of(whole: &Hir) -> Prefix {
        let HirKind::Concat(parts) = whole.kind() else { return Prefix::default() };
        let is = |look| move |part: &Hir| *part.kind() == HirKind::Look(look);
        let Some(start) = parts.iter().rposition(is(Look::Start)) else { return Prefix::default() };
        let (before, after) = parts.split_at(start + 1);
        let Some((HirKind::Literal(literal), after)) =
            after.split_first().map(|(first, after)| (first.kind(), after))
        else {
            return Prefix::default();
        };
        let are_plain =
            |parts: &[Hir], anchor| parts.iter().all(|part| is(anchor)(part) || *part == *ANY_TEXT);
        let is_plain = are_plain(before, Look::Start) && are_plain(after, Look::End);
        let rest = if after.first() == Some(&*ANY_TEXT) { Rest::AnyText } else { Rest::Nothing };
        Prefix { bytes: literal.0.clone(), rest: is_plain.then_some(rest) }
    }
}

impl Rest {
    pub fn matches(self, rest: &[u8]) -> bool {
        match self {
            Rest::Nothing => rest.is_empty(),
            Rest::AnyText => !rest.contains(&b'\n'),
        }
    }
}
