//! A file that is written to and then synced, in the way that is fastest for the size of each write.
//!
//! A small batch overwrites zeros within one page. That page goes straight to the device (`O_DIRECT`), which
//! spares the sync the work of writing it back from the system's cache. The device gets the same whole page either
//! way, and nothing is durable before the sync.

use rustix::fs::{OFlags, fcntl_setfl};
use std::fmt;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

const PAGE: usize = 4 << 10;
/// Up to so many bytes that end in zeros are written a page at a time.
const BY_PAGES_MAX: usize = 128 << 10;

/// Direct writes need aligned memory.
#[repr(align(4096))]
struct Page([u8; PAGE]);

/// A file that nobody else writes to.
pub(crate) struct OpenFile {
    file: File,
    /// The flag for direct writes; `None` if there are none here.
    direct: Option<OFlags>,
    /// The flag, if it is set now.
    flags: OFlags,
    /// The offset and the contents of the page that the last write sent directly. The system no longer caches it,
    /// and would read it from the device to change a part.
    last: Option<(u64, Box<Page>)>,
}

impl OpenFile {
    /// With a flag for `direct` writes, the file must also be open for reading.
    pub(crate) const fn new(file: File, direct: Option<OFlags>) -> Self {
        Self {
            file,
            direct,
            flags: OFlags::empty(),
            last: None,
        }
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    pub(crate) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let skip = (offset % PAGE as u64) as usize;
        let start = offset - skip as u64;
        let (head, rest) = bytes.split_at(bytes.len().min(PAGE - skip));
        let known = self.last.take().filter(|(at, _)| *at == start);
        let mut page = match (known, self.direct) {
            (Some((_, page)), _) => page,
            (None, Some(_)) if rest.is_empty() => match self.read_page(start)? {
                Some(page) => page,
                None => return self.write_cached(offset, bytes),
            },
            (None, _) => return self.write_cached(offset, bytes),
        };
        page.0[skip..][..head.len()].copy_from_slice(head);
        if rest.is_empty() && self.write_directly(start, &page)? {
            self.last = Some((start, page));
            return Ok(());
        }
        self.write_cached(start, &page.0)?;
        self.write_cached(start + PAGE as u64, rest)
    }

    fn set_flags(&mut self, flags: OFlags) -> io::Result<()> {
        if self.flags != flags {
            fcntl_setfl(&self.file, flags)?;
            self.flags = flags;
        }
        Ok(())
    }

    /// Returns `None` if the file ends within the page: writing all of it would change the file's length.
    fn read_page(&mut self, start: u64) -> io::Result<Option<Box<Page>>> {
        self.set_flags(OFlags::empty())?;
        let mut page = Box::new(Page([0; PAGE]));
        match self.file.read_exact_at(&mut page.0, start) {
            Ok(()) => Ok(Some(page)),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns `false`, and has written nothing, if this file or its device takes no such writes.
    fn write_directly(&mut self, start: u64, page: &Page) -> io::Result<bool> {
        let Some(direct) = self.direct else {
            return Ok(false);
        };
        let set = self.set_flags(direct);
        match set.and_then(|()| self.file.write_all_at(&page.0, start)) {
            Err(error) if error.kind() == ErrorKind::InvalidInput => self.direct = None,
            written => written?,
        }
        Ok(self.direct.is_some())
    }

    fn write_cached(&mut self, mut offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.set_flags(OFlags::empty())?;
        if bytes.last() != Some(&0) || bytes.len() > BY_PAGES_MAX {
            return self.file.write_all_at(bytes, offset);
        }
        // These are the zeros ahead of small batches. Linux caches what one call writes as a unit: each later
        // sync of a part would go through all of it, and a direct write would drop all of it.
        let (head, pages) = bytes.split_at(bytes.len().min(PAGE - offset as usize % PAGE));
        for piece in [head].into_iter().chain(pages.chunks(PAGE)) {
            self.file.write_all_at(piece, offset)?;
            offset += piece.len() as u64;
        }
        Ok(())
    }
}

impl fmt::Debug for OpenFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.file.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    /// Returns a file of zeros that has no name, and is opened a second time for reading.
    fn zeros(name: &str, length: usize) -> (OpenFile, File) {
        let path = std::env::temp_dir().join(format!("chatroom-{name}-{}", std::process::id()));
        std::fs::write(&path, vec![0; length]).unwrap();
        let open = || File::options().read(true).write(true).open(&path).unwrap();
        let reader = open();
        // A file system without direct writes takes the same steps.
        let direct = crate::system::direct_flag(&reader).unwrap_or(OFlags::empty());
        let file = OpenFile::new(open(), Some(direct));
        std::fs::remove_file(&path).unwrap();
        (file, reader)
    }

    fn contents(file: &File) -> Vec<u8> {
        let mut bytes = vec![0; file.metadata().unwrap().len() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        bytes
    }

    #[test]
    fn only_a_write_within_one_whole_page_is_direct() {
        for (offset, length, is_direct) in [
            (512, PAGE - 513, true),
            (512, PAGE - 512, true),
            (512, PAGE - 511, false),
            (2 * PAGE, 1, false),
        ] {
            let (mut file, _) = zeros("direct", 3 * PAGE - 1);
            let flag = file.direct.unwrap();
            file.write(offset as u64, &vec![1; length]).unwrap();
            assert_eq!(file.last.is_some(), is_direct, "{offset} {length}");
            let flags = rustix::fs::fcntl_getfl(&file.file).unwrap();
            assert_eq!(flags.contains(flag), is_direct || flag.is_empty());
        }
    }

    proptest! {
        #[test]
        fn the_file_has_what_was_written_and_nothing_else(
            length in 0..4 * PAGE,
            writes in vec((
                proptest::option::weighted(0.3, 0..4 * PAGE),
                prop_oneof![0..700_usize, Just(512), 0..3 * PAGE],
                0..4_u8,
            ), 1..24),
        ) {
            let (mut file, reader) = zeros("model", length);
            let (mut model, mut end) = (vec![0; length], 0);
            for (offset, length, byte) in writes {
                let offset = offset.map_or(end, |offset| offset.min(model.len()));
                end = offset + length;
                model.resize(model.len().max(end), 0);
                model[offset..end].fill(byte);
                file.write(offset as u64, &model[offset..end]).unwrap();
                prop_assert!(contents(&reader) == model);
            }
        }
    }
}
