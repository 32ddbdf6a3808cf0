//! Expressions, and their evaluation in SQL's three-valued logic.

use super::field::Field;
use super::operand::{Arithmetic, Comparison, Operand};
use super::pattern::Pattern;
use crate::message::Metadata;
use crate::value::Value;

/// A message that needs more work than this is selected, so that its reader cannot miss it. Only
/// patterns that backtrack over long values come near it.
pub(super) const MESSAGE_WORK_MAX: u64 = 4_000_000;

/// The work per node of an expression, and the bytes that one unit of work compares.
const NODE_WORK: u64 = 10;
const BYTES_PER_WORK: usize = 16;

#[derive(Debug)]
pub(super) enum Expression {
    Constant(Value),
    Field(Field),
    Now,
    Not(Box<Expression>),
    IsNull(Box<Expression>),
    Like(Box<Expression>, Pattern),
    In(Box<Expression>, Vec<Expression>),
    Binary(Box<Expression>, Operator, Box<Expression>),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Operator {
    And,
    Or,
    Compare(Comparison),
    Calculate(Arithmetic),
}

/// Evaluates expressions for one message.
pub(super) struct Evaluation<'a> {
    message: &'a Metadata,
    now_ms: u64,
    work_left: u64,
}

impl<'a> Evaluation<'a> {
    pub fn new(message: &'a Metadata, now_ms: u64) -> Evaluation<'a> {
        Evaluation { message, now_ms, work_left: MESSAGE_WORK_MAX }
    }

    pub fn holds(&mut self, condition: &'a Expression) -> bool {
        self.value(condition) == Operand::Bool(true) || self.work_left == 0
    }

    pub fn work(&self) -> u64 {
        MESSAGE_WORK_MAX - self.work_left
    }

    /// The limit on tokens bounds the recursion.
    fn value(&mut self, expression: &'a Expression) -> Operand<'a> {
        self.work_left = self.work_left.saturating_sub(NODE_WORK);
        match expression {
            _ if self.work_left == 0 => Operand::Unknown,
            Expression::Constant(value) => Operand::of(value),
            Expression::Field(field) => self.field(field),
            Expression::Now => Operand::integer(self.now_ms),
            Expression::Not(inner) => {
                Operand::from_truth(self.value(inner).truth().map(|truth| !truth))
            }
            Expression::IsNull(inner) => Operand::Bool(self.value(inner) == Operand::Unknown),
            Expression::Like(inner, pattern) => {
                let text = self.value(inner).bytes();
                Operand::from_truth(
                    text.and_then(|text| pattern.matches(text, &mut self.work_left)),
                )
            }
            Expression::In(inner, list) => {
                let value = self.value(inner);
                let is_listed = list
                    .iter()
                    .any(|one| value.compare(Comparison::Equal, self.value(one)) == Some(true));
                Operand::from_truth((value != Operand::Unknown).then_some(is_listed))
            }
            Expression::Binary(left, operator, right) => {
                let left = self.value(left);
                self.binary(left, *operator, right)
            }
        }
    }

    fn field(&mut self, field: &Field) -> Operand<'a> {
        let value = field.read(self.message);
        let searched = self.message.application_properties.0.len();
        let work = searched + value.bytes().map_or(0, <[u8]>::len) / BYTES_PER_WORK;
        self.work_left = self.work_left.saturating_sub(work as u64);
        value
    }

    fn binary(
        &mut self,
        left: Operand<'a>,
        operator: Operator,
        right: &'a Expression,
    ) -> Operand<'a> {
        match operator {
            Operator::And => Operand::from_truth(self.connect(left.truth(), right, false)),
            Operator::Or => Operand::from_truth(self.connect(left.truth(), right, true)),
            Operator::Compare(comparison) => {
                Operand::from_truth(left.compare(comparison, self.value(right)))
            }
            Operator::Calculate(operation) => {
                left.calculate(operation, self.value(right)).unwrap_or(Operand::Unknown)
            }
        }
    }

    /// `AND` or `OR`. A side that is `decisive` decides the result, even if the other is unknown.
    fn connect(
        &mut self,
        left: Option<bool>,
        right: &'a Expression,
        decisive: bool,
    ) -> Option<bool> {
        if left == Some(decisive) {
            return left;
        }
        let right = self.value(right).truth();
        if right == Some(decisive) { right } else { left.and(right) }
    }
}
