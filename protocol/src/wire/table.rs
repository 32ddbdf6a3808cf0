//! Wire tables: enums whose variants travel as `[kind, fields…]`.
//!
//! A table has one row per variant, from which [`wire_table!`] derives the enum, its encoder, its
//! decoder and the dispatch by kind. A kind that two rows claim is a compile error.
//!
//! ```text
//! Purge { queue: QueueName, force: bool [optional] } = 6;
//! Browse(browse: Browse [inline]) = 50;
//! ```
//!
//! | After a field | Meaning |
//! |---|---|
//! | `[optional]` | Has its default if absent, and is omitted if it and all later ones have theirs |
//! | `[inline]` | Its own fields are written in its place, without an array around them |
//! | `[checked f]` | The decoder refuses a list for which `f` fails |
//!
//! | After a variant | Meaning |
//! |---|---|
//! | `= 9 \| 72` | The kinds that this row decodes |
//! | `as 95` | The kinds of other rows, whose `take` tells the variants apart |
//! | `, put: f` | `f(emit, kinds, fields…)` encodes the variant, and chooses its kind |
//! | `, take: f` | `f(items)` decodes the row's first kind |
//! | `=> rules` | In a table that is declared `-> Rules`, the value of `rules()` |
//!
//! The variants in a `nested` block hold other tables, whose kinds count as the outer table's.

use bytes::BytesMut;

use super::{Fields, Items, Wire, is_default, put_array, put_uint};
use crate::frame::FrameError;

/// An enum that [`wire_table!`] has defined.
pub(crate) trait Table: Sized {
    /// The kinds that the table decodes.
    const KINDS: Kinds;

    /// Passes the variant's kind and fields to `emit`.
    fn emit_row(&self, emit: Emit<'_>);

    /// Decodes the fields that follow `kind`.
    fn take_row(kind: u8, items: &mut Items<'_>) -> Result<Self, FrameError>;
}

/// Receives a variant's kind and fields.
pub(crate) type Emit<'e> = &'e mut dyn FnMut(u8, &[Field<'_>]);

/// One field of a variant, ready to be written.
pub(crate) enum Field<'a> {
    Plain(&'a dyn Wire),
    /// An optional field at its default. It is written only if a later field is.
    Unset(&'a dyn Wire),
    Inline(&'a dyn Fields),
}

impl<'a> Field<'a> {
    pub(crate) fn optional<T: Wire + Default + PartialEq>(value: &'a T) -> Field<'a> {
        if is_default(value) { Field::Unset(value) } else { Field::Plain(value) }
    }
}

/// A set of kind numbers.
pub(crate) struct Kinds([bool; 256]);

impl Kinds {
    pub(crate) const NONE: Kinds = Kinds([false; 256]);

    pub(crate) const fn contains(&self, kind: u8) -> bool {
        self.0[kind as usize]
    }

    pub(crate) const fn with(mut self, kind: u8) -> Kinds {
        assert!(!self.contains(kind), "two rows of a wire table have the same kind");
        self.0[kind as usize] = true;
        self
    }

    pub(crate) const fn with_all(mut self, other: &Kinds) -> Kinds {
        let mut kind = 0;
        while kind < other.0.len() {
            if other.0[kind] {
                self = self.with(kind as u8);
            }
            kind += 1;
        }
        self
    }
}

/// Writes `[kind, fields…]`.
pub(crate) fn put_row(out: &mut BytesMut, kind: u8, fields: &[Field<'_>]) {
    put_array(out, count_elements(fields));
    put_elements(out, kind, fields);
}

/// The number of array elements that a row takes, including its kind.
pub(crate) fn count_elements(fields: &[Field<'_>]) -> u32 {
    let widths = written(fields).iter().map(|field| match field {
        Field::Plain(_) | Field::Unset(_) => 1,
        Field::Inline(inner) => inner.count(),
    });
    1 + widths.sum::<u32>()
}

/// Writes a row without its array header.
pub(crate) fn put_elements(out: &mut BytesMut, kind: u8, fields: &[Field<'_>]) {
    put_uint(out, kind.into());
    for field in written(fields) {
        match field {
            Field::Plain(value) | Field::Unset(value) => value.put(out),
            Field::Inline(inner) => inner.put_fields(out),
        }
    }
}

fn written<'s, 'a>(fields: &'s [Field<'a>]) -> &'s [Field<'a>] {
    let last = fields.iter().rposition(|field| !matches!(field, Field::Unset(_)));
    &fields[..last.map_or(0, |last| last + 1)]
}

/// Defines a table; the module's documentation has the syntax. `$what` names a kind in errors.
macro_rules! wire_table {
    (
        $(#[$meta:meta])*
        pub enum $name:ident($what:literal) $(-> $rules_type:ident)? {
            $(
                $(#[$doc:meta])*
                $variant:ident
                $({ $($(#[$field_doc:meta])* $field:ident: $type:ty $([$($mode:tt)+])?),+ $(,)? })?
                $(($($item:ident: $item_type:ty $([$($item_mode:tt)+])?),+ $(,)?))?
                $(= $($kind:literal)|+)? $(as $($shared:literal)|+)?
                $(, put: $put:ident)? $(, take: $take:ident)?
                $(=> $rules:expr)?;
            )+
        }
        $(nested {
            $($(#[$nested_doc:meta])* $nested:ident($inner:ident: $table:ty)
                $(=> $nested_rules:expr)?;)+
        })?
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum $name {
            $(
                $(#[$doc])*
                $variant $({ $($(#[$field_doc])* $field: $type),+ })? $(($($item_type),+))?,
            )+
            $($($(#[$nested_doc])* $nested($table),)+)?
        }

        impl $crate::wire::Table for $name {
            const KINDS: $crate::wire::Kinds = $crate::wire::Kinds::NONE
                $($($(.with($kind))+)?)+
                $($(.with_all(&<$table as $crate::wire::Table>::KINDS))+)?;

            fn emit_row(&self, emit: $crate::wire::Emit<'_>) {
                match self {
                    $(Self::$variant $({ $($field),+ })? $(($($item),+))? => wire_table!(
                        @put emit [$($put)?] [$($($kind)+)? $($($shared)+)?]
                        $($($field [$($($mode)+)?])+)? $($($item [$($($item_mode)+)?])+)?
                    ),)+
                    $($(Self::$nested($inner) => $crate::wire::Table::emit_row($inner, emit),)+)?
                }
            }

            fn take_row(
                kind: u8,
                items: &mut $crate::wire::Items<'_>,
            ) -> Result<Self, $crate::frame::FrameError> {
                $(wire_table!(@decode kind items [$($take)?] [$($($kind)+)?] Self::$variant
                    $({ $($field: wire_table!(@take items $variant $field $($($mode)+)?)),+ })?
                    $(($(wire_table!(@take items $variant $item $($($item_mode)+)?)),+))?
                );)+
                $($(if <$table as $crate::wire::Table>::KINDS.contains(kind) {
                    return $crate::wire::Table::take_row(kind, items).map(Self::$nested);
                })+)?
                Err($crate::frame::FrameError::UnknownKind { what: $what, kind: kind.into() })
            }
        }

        const _: $crate::wire::Kinds = <$name as $crate::wire::Table>::KINDS;

        impl $crate::wire::Fields for $name {
            fn count(&self) -> u32 {
                let mut count = 0;
                $crate::wire::Table::emit_row(self, &mut |_, fields| {
                    count = $crate::wire::count_elements(fields);
                });
                count
            }

            fn put_fields(&self, out: &mut bytes::BytesMut) {
                $crate::wire::Table::emit_row(self, &mut |kind, fields| {
                    $crate::wire::put_elements(out, kind, fields);
                });
            }

            fn take_fields(
                items: &mut $crate::wire::Items<'_>,
            ) -> Result<Self, $crate::frame::FrameError> {
                $crate::wire::Table::take_row(items.next(concat!($what, " kind"))?, items)
            }
        }

        impl $crate::wire::Wire for $name {
            fn put(&self, out: &mut bytes::BytesMut) {
                $crate::wire::Table::emit_row(self, &mut |kind, fields| {
                    $crate::wire::put_row(out, kind, fields);
                });
            }

            fn take(reader: &mut $crate::wire::Reader) -> Result<Self, $crate::frame::FrameError> {
                $crate::wire::Items::whole(reader)
            }
        }

        wire_table!(@rules $name [$($rules_type)?]
            $((Self::$variant $({ $($field),+ })? $(($($item),+))?) [$($rules)?])+
            $($((Self::$nested($inner)) [$($nested_rules)?])+)?
        );
    };

    (@put $emit:ident [] [$kind:literal] $($field:ident [$($mode:tt)*])*) => {
        $emit($kind, &[$(wire_table!(@field $field $($mode)*)),*])
    };
    (@put $emit:ident [$put:ident] [$($kind:literal)+] $($field:ident $mode:tt)*) => {
        $put($emit, [$($kind),+], $($field),*)
    };

    (@field $value:ident $(checked $check:ident)?) => { $crate::wire::Field::Plain($value) };
    (@field $value:ident optional) => { $crate::wire::Field::optional($value) };
    (@field $value:ident inline) => { $crate::wire::Field::Inline($value) };

    (@decode $found:ident $items:ident [] [] $value:expr) => {};
    (@decode $found:ident $items:ident [] [$($kind:literal)+] $value:expr) => {
        if $($found == $kind)||+ {
            return Ok($value);
        }
    };
    (@decode $found:ident $items:ident [$take:ident] [$first:literal $($kind:literal)*]
        $value:expr) => {
        if $found == $first {
            return $take($items);
        }
        wire_table!(@decode $found $items [] [$($kind)*] $value);
    };

    (@take $items:ident $variant:ident $field:ident) => {
        $items.next(wire_table!(@place $variant $field))?
    };
    (@take $items:ident $variant:ident $field:ident optional) => {
        $items.next_or_default(wire_table!(@place $variant $field))?
    };
    (@take $items:ident $variant:ident $field:ident inline) => { $items.fields()? };
    (@take $items:ident $variant:ident $field:ident checked $check:ident) => {
        $items.next_checked(wire_table!(@place $variant $field), |value: &Vec<_>| $check(value))?
    };
    (@place $variant:ident $field:ident) => {
        concat!(stringify!($variant), ".", stringify!($field))
    };

    (@rules $name:ident [] $($variant:tt [])+) => {};
    (@rules $name:ident [$rules_type:ident] $(($variant:pat) [$rules:expr])+) => {
        impl $name {
            /// Who may send the request, and how a broker treats it.
            #[must_use]
            #[allow(unused_variables, reason = "a row names only the fields that its rules need")]
            pub fn rules(&self) -> $rules_type<'_> {
                match self {
                    $($variant => $rules,)+
                }
            }
        }
    };
}

pub(crate) use wire_table;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "the same kind")]
    fn kind_of_a_nested_table_cannot_be_used_again() {
        let nested = Kinds::NONE.with(255);
        Kinds::NONE.with(255).with_all(&nested);
    }

    #[test]
    fn optional_field_at_its_default_is_written_only_before_another() {
        let encoded = |fields: &[Field<'_>]| {
            let mut out = BytesMut::new();
            put_row(&mut out, 7, fields);
            out.to_vec()
        };
        assert_eq!(encoded(&[Field::optional(&1_u8), Field::optional(&0_u8)]), [0x92, 7, 1]);
        assert_eq!(encoded(&[Field::optional(&0_u8), Field::optional(&1_u8)]), [0x93, 7, 0, 1]);
        assert_eq!(encoded(&[Field::optional(&0_u8)]), [0x91, 7]);
    }
}
