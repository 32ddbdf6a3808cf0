//! The syntax that PCRE and the `regex` crate share. Some text is valid in both and means different
//! things, such as `a++` or `[a&&b]`. Accepting it could grant access that RabbitMQ refused.

use regex_syntax::ast::{
    self, AssertionKind, Ast, ClassSetBinaryOp, ClassSetItem, Flag, Flags, FlagsItemKind,
    GroupKind, Literal, LiteralKind, Repetition, RepetitionKind, RepetitionRange,
    SpecialLiteralKind, Visitor,
};

use crate::users::{PATTERN_BYTES_MAX, Pattern};

/// What the conversion needs to know about a pattern in the shared syntax.
pub struct Traits {
    /// Whether a search finds it in exactly the names that it matches as a whole.
    pub covers_whole_name: bool,
    /// Whether it can matter if the name is read as bytes or as characters.
    pub counts_bytes: bool,
}

impl Traits {
    /// Fails with the reason if the pattern is malformed or outside the shared syntax.
    pub fn of(pattern: &str) -> Result<Traits, String> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(format!("it is longer than {PATTERN_BYTES_MAX} bytes"));
        }
        let ast = Pattern::syntax(pattern)?;
        let checker = Checker { counts_bytes: false, is_in_wildcard: false };
        let counts_bytes = ast::visit(&ast, checker).map_err(|what| format!("it has {what}"))?;
        Ok(Traits { covers_whole_name: covers_whole_name(&ast), counts_bytes })
    }
}

/// Rewrites a native pattern with its flags and class operations resolved, as PCRE can read it.
pub fn spelled_out(native: &str) -> Option<String> {
    let plain = regex_syntax::parse(native).ok()?.to_string();
    Traits::of(&plain.replace(|c: char| !c.is_ascii(), "a")).is_ok().then_some(plain)
}

fn covers_whole_name(ast: &Ast) -> bool {
    let is_edge = |ast: Option<&Ast>, anchor: AssertionKind| match ast {
        Some(Ast::Assertion(assertion)) => assertion.kind == anchor,
        Some(ast) => is_wildcard(ast),
        None => false,
    };
    match ast {
        Ast::Concat(concat) => {
            is_edge(concat.asts.first(), AssertionKind::StartLine)
                && is_edge(concat.asts.last(), AssertionKind::EndLine)
        }
        Ast::Alternation(alternation) => alternation.asts.iter().all(covers_whole_name),
        ast => is_wildcard(ast),
    }
}

/// Whether this is `.*`.
fn is_wildcard(ast: &Ast) -> bool {
    matches!(ast, Ast::Repetition(repetition)
        if repetition.op.kind == RepetitionKind::ZeroOrMore && matches!(*repetition.ast, Ast::Dot(_)))
}

struct Checker {
    counts_bytes: bool,
    is_in_wildcard: bool,
}

type Checked = Result<(), &'static str>;

impl Visitor for Checker {
    type Output = bool;
    type Err = &'static str;

    fn finish(self) -> Result<bool, &'static str> {
        Ok(self.counts_bytes)
    }

    fn visit_pre(&mut self, ast: &Ast) -> Checked {
        self.counts_bytes |= match ast {
            Ast::Dot(_) => !self.is_in_wildcard,
            Ast::ClassBracketed(class) => class.negated,
            Ast::ClassPerl(_) | Ast::Flags(_) => true,
            Ast::Assertion(assertion) => {
                matches!(
                    assertion.kind,
                    AssertionKind::WordBoundary | AssertionKind::NotWordBoundary
                )
            }
            // A named group may be a look-around, which can hold between the bytes of a character.
            Ast::Group(group) => match &group.kind {
                GroupKind::CaptureIndex(_) => false,
                GroupKind::CaptureName { .. } => true,
                GroupKind::NonCapturing(flags) => !flags.items.is_empty(),
            },
            _ => false,
        };
        self.is_in_wildcard = is_wildcard(ast);
        match ast {
            Ast::Literal(literal) => check_literal(literal),
            Ast::Repetition(repetition) => check_repetition(repetition),
            Ast::Assertion(assertion) => check_assertion(&assertion.kind),
            Ast::Flags(set) => check_flags(&set.flags),
            Ast::Group(group) => group.flags().map_or(Ok(()), check_flags),
            Ast::ClassUnicode(_) => Err("a Unicode class"),
            _ => Ok(()),
        }
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Checked {
        let check_member = |literal: &Literal| match literal.c.is_ascii() {
            true => check_literal(literal),
            false => Err("a character outside ASCII in a class"),
        };
        self.counts_bytes |= matches!(item, ClassSetItem::Perl(_) | ClassSetItem::Ascii(_));
        match item {
            ClassSetItem::Literal(literal) => check_member(literal),
            ClassSetItem::Range(range) => check_member(&range.start).and(check_member(&range.end)),
            ClassSetItem::Bracketed(_) => Err("an unescaped [ in a class"),
            ClassSetItem::Unicode(_) => Err("a Unicode class"),
            ClassSetItem::Union(union) => match union.items.as_slice() {
                // PCRE reads `[]-a]` and `[--a]` as ranges.
                [ClassSetItem::Literal(first), ClassSetItem::Literal(second), _, ..]
                    if matches!(first.c, ']' | '-') && second.c == '-' =>
                {
                    Err("a range that starts with an unescaped ] or -")
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }

    fn visit_class_set_binary_op_pre(&mut self, _: &ClassSetBinaryOp) -> Checked {
        Err("&&, -- or ~~ in a class")
    }
}

fn check_literal(literal: &Literal) -> Checked {
    match &literal.kind {
        LiteralKind::Special(SpecialLiteralKind::VerticalTab) => Err(r"the escape \v"),
        LiteralKind::HexFixed(kind) | LiteralKind::HexBrace(kind)
            if *kind != ast::HexLiteralKind::X || !literal.c.is_ascii() =>
        {
            Err("an escape for a character outside ASCII")
        }
        _ => Ok(()),
    }
}

fn check_repetition(repetition: &Repetition) -> Checked {
    // PCRE versions disagree on whether `a{1, 2}` is a repetition or plain text.
    let digits = |count: &u32| count.to_string().len();
    let span = repetition.op.span;
    let written = span.end.offset - span.start.offset - usize::from(!repetition.greedy);
    let compact = match &repetition.op.kind {
        RepetitionKind::Range(RepetitionRange::Exactly(count)) => digits(count) + 2,
        RepetitionKind::Range(RepetitionRange::AtLeast(min)) => digits(min) + 3,
        RepetitionKind::Range(RepetitionRange::Bounded(min, max)) => digits(min) + digits(max) + 3,
        _ => written,
    };
    match &*repetition.ast {
        _ if written != compact => Err("spaces or leading zeros in a repetition count"),
        Ast::Repetition(_) => Err("a possessive or doubled quantifier"),
        Ast::Assertion(_) => Err("a quantifier on an anchor"),
        Ast::Literal(literal) if !literal.c.is_ascii() => {
            Err("a quantifier on a character outside ASCII")
        }
        _ => Ok(()),
    }
}

fn check_assertion(kind: &AssertionKind) -> Checked {
    match kind {
        AssertionKind::StartLine
        | AssertionKind::EndLine
        | AssertionKind::StartText
        | AssertionKind::EndText
        | AssertionKind::WordBoundary
        | AssertionKind::NotWordBoundary => Ok(()),
        _ => Err(r"\<, \> or \b{...}"),
    }
}

fn check_flags(flags: &Flags) -> Checked {
    let is_shared = |item: &ast::FlagsItem| {
        !matches!(
            item.kind,
            FlagsItemKind::Flag(Flag::Unicode | Flag::CRLF | Flag::IgnoreWhitespace)
        )
    };
    if flags.items.iter().all(is_shared) { Ok(()) } else { Err("a flag other than i, m, s and U") }
}
