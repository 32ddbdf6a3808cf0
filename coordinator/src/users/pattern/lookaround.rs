//! Look-around, which the `regex` crate lacks and RabbitMQ's users rely on, as in `(?!amq\.).*`.
//!
//! A name has at most 256 positions, so matching tracks the set of positions that a part of the
//! pattern can reach. Each look-around is evaluated once for all positions. Nothing backtracks.

use std::cell::Cell;

use bellwether_protocol::names::NAME_BYTES_MAX;
use regex_syntax::ast::{self, Ast};
use regex_syntax::hir::translate::TranslatorBuilder;
use regex_syntax::hir::{Class, Hir, HirKind, Look, Repetition};

/// Most look-arounds in one pattern. Each costs one more parse.
const LOOKAROUNDS_MAX: usize = 16;

/// Deepest nesting of repetitions. Each level multiplies the worst case by the name's length.
const REPETITION_DEPTH_MAX: usize = 2;

/// Most steps for one name, where a step is one node at one position. A long pattern with nested
/// repetitions could take hundreds of millions, and a policy is matched against every queue.
const STEPS_MAX: u32 = 500_000;

#[derive(Clone, Copy)]
struct Kind {
    is_ahead: bool,
    is_negated: bool,
}

/// A pattern whose look-arounds have been replaced by named groups, so that it can be parsed.
pub struct Marked {
    pub text: String,
    pub ast: Ast,
    groups: Vec<(String, Kind)>,
}

impl Marked {
    pub fn parse(text: &str) -> Result<Marked, String> {
        let (mut text, mut groups) = (text.to_owned(), Vec::new());
        loop {
            let error = match ast::parse::Parser::new().parse(&text) {
                Ok(ast) => return Ok(Marked { text, ast, groups }),
                Err(error) => error,
            };
            if *error.kind() != ast::ErrorKind::UnsupportedLookAround {
                return Err(error.kind().to_string());
            }
            if groups.len() == LOOKAROUNDS_MAX {
                return Err(format!("it has more than {LOOKAROUNDS_MAX} look-arounds"));
            }
            let opening = error.span().start.offset..error.span().end.offset;
            let written = &text[opening.clone()];
            let kind =
                Kind { is_ahead: !written.contains("?<"), is_negated: written.ends_with('!') };
            let name = format!("_lookaround{}", groups.len());
            text.replace_range(opening, &format!("(?P<{name}>"));
            groups.push((name, kind));
        }
    }

    pub fn has_lookaround(&self) -> bool {
        !self.groups.is_empty()
    }

    fn kind_of(&self, group: Option<&str>) -> Option<Kind> {
        self.groups.iter().find(|(name, _)| Some(name.as_str()) == group).map(|(_, kind)| *kind)
    }
}

enum Node {
    Literal(Box<[u8]>),
    Class(Class),
    Start,
    End,
    WordBoundary {
        is_negated: bool,
    },
    /// An index into [`Program::lookarounds`].
    Lookaround(usize),
    Repeat {
        min: u32,
        max: Option<u32>,
        node: Box<Node>,
    },
    Sequence(Vec<Node>),
    Choice(Vec<Node>),
}

/// A compiled pattern with look-around.
pub struct Program {
    root: Node,
    /// Inner look-arounds come before those that contain them.
    lookarounds: Vec<(Kind, Node)>,
}

impl Program {
    pub fn new(marked: &Marked) -> Result<Program, String> {
        let hir = TranslatorBuilder::new().utf8(false).build().translate(&marked.text, &marked.ast);
        let hir = hir.map_err(|error| error.kind().to_string())?;
        let mut compiler = Compiler { marked, lookarounds: Vec::new() };
        let root = compiler.node(&hir, 0)?;
        Ok(Program { root, lookarounds: compiler.lookarounds })
    }

    /// Whether the whole of `name` matches. Text that is too long to be a name never does, and
    /// neither does a name that takes more than [`STEPS_MAX`].
    pub fn matches(&self, name: &str) -> bool {
        if name.len() > NAME_BYTES_MAX {
            return false;
        }
        let everywhere: Positions = (0..=name.len()).collect();
        let mut run = Run { name, is_backward: false, holds: Vec::new(), steps: Cell::new(0) };
        for (kind, node) in &self.lookarounds {
            // Matching backwards from everywhere ends at the positions where a match starts.
            run.is_backward = kind.is_ahead;
            let found = run.step(node, everywhere);
            run.holds.push(if kind.is_negated { everywhere.without(found) } else { found });
        }
        run.is_backward = false;
        run.step(&self.root, Positions::from_iter([0])).contains(name.len()) && !run.is_exhausted()
    }
}

struct Compiler<'a> {
    marked: &'a Marked,
    lookarounds: Vec<(Kind, Node)>,
}

impl Compiler<'_> {
    fn node(&mut self, hir: &Hir, depth: usize) -> Result<Node, String> {
        let mut all = |parts: &[Hir]| -> Result<Vec<Node>, String> {
            parts.iter().map(|part| self.node(part, depth)).collect()
        };
        Ok(match hir.kind() {
            HirKind::Empty => Node::Sequence(Vec::new()),
            HirKind::Literal(literal) => Node::Literal(literal.0.clone()),
            HirKind::Class(class) => Node::Class(class.clone()),
            HirKind::Look(look) => assertion(*look)?,
            HirKind::Concat(parts) => Node::Sequence(all(parts)?),
            HirKind::Alternation(parts) => Node::Choice(all(parts)?),
            HirKind::Repetition(Repetition { min, max, sub, .. }) => {
                let depth = depth + usize::from(*max != Some(1));
                if depth > REPETITION_DEPTH_MAX {
                    return Err(format!(
                        "with look-around, repetitions may nest {REPETITION_DEPTH_MAX} levels deep"
                    ));
                }
                Node::Repeat { min: *min, max: *max, node: Box::new(self.node(sub, depth)?) }
            }
            HirKind::Capture(group) => match self.marked.kind_of(group.name.as_deref()) {
                Some(kind) => {
                    let node = self.node(&group.sub, 0)?;
                    self.lookarounds.push((kind, node));
                    Node::Lookaround(self.lookarounds.len() - 1)
                }
                None => self.node(&group.sub, depth)?,
            },
        })
    }
}

/// Names have no line breaks, so a line is the whole name.
fn assertion(look: Look) -> Result<Node, String> {
    match look {
        Look::Start | Look::StartLF | Look::StartCRLF => Ok(Node::Start),
        Look::End | Look::EndLF | Look::EndCRLF => Ok(Node::End),
        Look::WordAscii => Ok(Node::WordBoundary { is_negated: false }),
        Look::WordAsciiNegate => Ok(Node::WordBoundary { is_negated: true }),
        _ => Err(r"with look-around, write a word boundary as (?-u:\b)".to_owned()),
    }
}

/// The matching of one name.
struct Run<'a> {
    name: &'a str,
    is_backward: bool,
    /// Where each look-around holds.
    holds: Vec<Positions>,
    steps: Cell<u32>,
}

impl Run<'_> {
    fn is_exhausted(&self) -> bool {
        self.steps.get() > STEPS_MAX
    }

    /// The positions that `node` reaches from any of `from`.
    fn step(&self, node: &Node, from: Positions) -> Positions {
        if self.is_exhausted() {
            return Positions::default();
        }
        self.steps.set(self.steps.get() + from.count().max(1));
        let keep = |holds: &dyn Fn(usize) -> bool| from.iter().filter(|at| holds(*at)).collect();
        let then = |reached, node| self.step(node, reached);
        match node {
            Node::Literal(bytes) => from.iter().filter_map(|at| self.literal(bytes, at)).collect(),
            Node::Class(class) => from.iter().filter_map(|at| self.class(class, at)).collect(),
            Node::Start => keep(&|at| at == 0),
            Node::End => keep(&|at| at == self.name.len()),
            Node::WordBoundary { is_negated } => keep(&|at| self.is_boundary(at) != *is_negated),
            Node::Lookaround(index) => keep(&|at| self.holds[*index].contains(at)),
            Node::Repeat { min, max, node } => self.repeat(node, *min, *max, from),
            Node::Sequence(nodes) if self.is_backward => nodes.iter().rev().fold(from, then),
            Node::Sequence(nodes) => nodes.iter().fold(from, then),
            Node::Choice(nodes) => nodes.iter().flat_map(|node| then(from, node).iter()).collect(),
        }
    }

    fn repeat(&self, node: &Node, min: u32, max: Option<u32>, from: Positions) -> Positions {
        let mut reached = (0..min).fold(from, |reached, _| self.step(node, reached));
        let mut newest = reached;
        for _ in min..max.unwrap_or(u32::MAX) {
            newest = self.step(node, newest).without(reached);
            if newest == Positions::default() {
                break;
            }
            reached.extend(newest.iter());
        }
        reached
    }

    fn literal(&self, bytes: &[u8], at: usize) -> Option<usize> {
        let (before, after) = self.name.as_bytes().split_at(at);
        match self.is_backward {
            true => before.ends_with(bytes).then(|| at - bytes.len()),
            false => after.starts_with(bytes).then(|| at + bytes.len()),
        }
    }

    fn class(&self, class: &Class, at: usize) -> Option<usize> {
        let width = match class {
            Class::Bytes(class) => {
                let index = if self.is_backward { at.checked_sub(1)? } else { at };
                let byte = self.name.as_bytes().get(index)?;
                class.iter().any(|range| (range.start()..=range.end()).contains(byte)).then_some(1)
            }
            Class::Unicode(class) => {
                let (before, after) = self.name.split_at_checked(at)?;
                let next = if self.is_backward {
                    before.chars().next_back()
                } else {
                    after.chars().next()
                }?;
                let is_in = class.iter().any(|range| (range.start()..=range.end()).contains(&next));
                is_in.then(|| next.len_utf8())
            }
        }?;
        Some(if self.is_backward { at - width } else { at + width })
    }

    fn is_boundary(&self, at: usize) -> bool {
        let (before, after) = self.name.as_bytes().split_at(at);
        let is_word =
            |byte: Option<&u8>| byte.is_some_and(|byte| regex_syntax::is_word_byte(*byte));
        is_word(before.last()) != is_word(after.first())
    }
}

/// A set of positions in a name, from 0 to [`NAME_BYTES_MAX`].
#[derive(Clone, Copy, Default, PartialEq)]
struct Positions([u128; 2]);

impl Positions {
    fn contains(self, at: usize) -> bool {
        self.0[at / 128] & (1 << (at % 128)) != 0
    }

    fn count(self) -> u32 {
        self.0[0].count_ones() + self.0[1].count_ones()
    }

    fn without(self, other: Positions) -> Positions {
        Positions([self.0[0] & !other.0[0], self.0[1] & !other.0[1]])
    }

    fn iter(mut self) -> impl Iterator<Item = usize> {
        std::iter::from_fn(move || {
            let half = self.0.iter().position(|bits| *bits != 0)?;
            let bit = self.0[half].trailing_zeros() as usize;
            self.0[half] &= !(1 << bit);
            Some(half * 128 + bit)
        })
    }
}

impl Extend<usize> for Positions {
    fn extend<I: IntoIterator<Item = usize>>(&mut self, positions: I) {
        positions.into_iter().for_each(|at| self.0[at / 128] |= 1 << (at % 128));
    }
}

impl FromIterator<usize> for Positions {
    fn from_iter<I: IntoIterator<Item = usize>>(positions: I) -> Positions {
        let mut set = Positions::default();
        set.extend(positions);
        set
    }
}
