//! Reading around unreadable pages (media errors). They count as corruption: the caller gets their
//! ranges, along with the readable data around them.

use std::io;
use std::ops::Range;

use rustix::io::Errno;

/// The unit in which the kernel reads a file or fails to, in bytes.
const PAGE: u64 = 4096;

/// Maximum unreadable pages in one read. Beyond it the read fails, because a disk may retry each
/// page for seconds.
const BAD_PAGES_MAX: usize = 16;

/// Whether a read failed because the data is lost: a bad sector, or corrupt file system metadata.
pub fn is_media_error(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    #[cfg(target_os = "linux")]
    if errno == Some(Errno::UCLEAN) {
        return true;
    }
    matches!(errno, Some(Errno::IO | Errno::BADMSG))
}

/// Fills `into` using `read`, starting at `position`. Returns the unreadable ranges, which are
/// filled with zeros.
///
/// # Errors
/// Any other error of `read`, or its media error if too many pages are unreadable.
pub fn read_skipping_bad_pages(
    into: &mut [u8],
    position: u64,
    read: impl Fn(&mut [u8], u64) -> io::Result<()>,
) -> io::Result<Vec<Range<u64>>> {
    match read(into, position) {
        Err(error) if is_media_error(&error) => {}
        whole => return whole.map(|()| Vec::new()),
    }
    let mut lost = Vec::new();
    let (mut at, end) = (position, position + into.len() as u64);
    while at < end {
        let next = ((at / PAGE + 1) * PAGE).min(end);
        let page = &mut into[(at - position) as usize..(next - position) as usize];
        match read(page, at) {
            Ok(()) => {}
            Err(error) if is_media_error(&error) && lost.len() < BAD_PAGES_MAX => {
                page.fill(0);
                lost.push(at..next);
            }
            Err(error) => return Err(error),
        }
        at = next;
    }
    Ok(lost)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader whose bytes are derived from their position, and which fails on the `lost` pages.
    fn disk(lost: &[u64]) -> impl Fn(&mut [u8], u64) -> io::Result<()> + '_ {
        move |into, position| {
            let end = position + into.len() as u64;
            if lost.iter().any(|page| page * PAGE < end && position < (page + 1) * PAGE) {
                return Err(Errno::IO.into());
            }
            (position..).zip(into).for_each(|(at, byte)| *byte = at as u8 | 1);
            Ok(())
        }
    }

    #[test]
    fn data_around_a_bad_page_is_read() {
        let mut bytes = vec![7; 3 * PAGE as usize];
        let lost = read_skipping_bad_pages(&mut bytes, 100, disk(&[1])).unwrap();
        let page = PAGE..2 * PAGE;
        assert_eq!(lost, std::slice::from_ref(&page));
        for (at, byte) in (100..).zip(bytes) {
            let expected = if page.contains(&at) { 0 } else { at as u8 | 1 };
            assert_eq!(byte, expected, "at {at}");
        }
    }

    /// Each bad page may take seconds to fail, and startup waits for it.
    #[test]
    fn a_read_fails_with_too_many_bad_pages() {
        let pages: Vec<u64> = (0..=BAD_PAGES_MAX as u64).collect();
        let mut bytes = vec![0; 100 * PAGE as usize];
        let error = read_skipping_bad_pages(&mut bytes, 0, disk(&pages)).unwrap_err();
        assert!(is_media_error(&error));
        assert_eq!(
            read_skipping_bad_pages(&mut bytes, 0, disk(&pages[1..])).unwrap().len(),
            BAD_PAGES_MAX
        );
    }
}
