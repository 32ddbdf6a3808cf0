//! Field-by-field array decoding. Trailing fields from newer versions are skipped.

use super::{Fields, Reader, Rules, Wire, walk};
use crate::frame::{FrameError, Problem};

pub(crate) struct Items<'r> {
    reader: &'r mut Reader,
    left: u32,
}

impl<'r> Items<'r> {
    /// Reads the array header.
    pub(crate) fn begin(reader: &'r mut Reader) -> Result<Items<'r>, FrameError> {
        let left = reader.array()?;
        Ok(Items { reader, left })
    }

    /// Decodes an array that holds the fields of one `T`.
    pub(crate) fn whole<T: Fields>(reader: &mut Reader) -> Result<T, FrameError> {
        let mut items = Items::begin(reader)?;
        let value = items.fields()?;
        items.end()?;
        Ok(value)
    }

    /// The next field; `place` names it in errors.
    pub(crate) fn next<T: Wire>(&mut self, place: &'static str) -> Result<T, FrameError> {
        self.next_with(place, T::take)
    }

    /// The next field, or its default if an older version omitted it.
    pub(crate) fn next_or_default<T: Wire + Default>(
        &mut self,
        place: &'static str,
    ) -> Result<T, FrameError> {
        if self.left == 0 { Ok(T::default()) } else { self.next(place) }
    }

    /// The next field, if it passes `check`.
    pub(crate) fn next_checked<T: Wire>(
        &mut self,
        place: &'static str,
        check: impl FnOnce(&T) -> Result<(), FrameError>,
    ) -> Result<T, FrameError> {
        let value = self.next(place)?;
        check(&value).map_err(|error| error.at(place))?;
        Ok(value)
    }

    /// The next field, read by `take`.
    pub(crate) fn next_with<T>(
        &mut self,
        place: &'static str,
        take: impl FnOnce(&mut Reader) -> Result<T, FrameError>,
    ) -> Result<T, FrameError> {
        if self.left == 0 {
            return Err(FrameError::from(Problem::Missing).at(place));
        }
        self.left -= 1;
        take(self.reader).map_err(|error| error.at(place))
    }

    /// Decodes a struct whose fields are inlined in this array.
    pub(crate) fn fields<T: Fields>(&mut self) -> Result<T, FrameError> {
        T::take_fields(self)
    }

    /// Skips the fields that this version does not know.
    pub(crate) fn end(self) -> Result<(), FrameError> {
        for _ in 0..self.left {
            walk(self.reader, Rules::UNKNOWN_FIELD)
                .map_err(|error| error.at("an unknown field"))?;
        }
        Ok(())
    }
}
