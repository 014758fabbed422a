//! Huge pages for machines whose state grows.

use chatroom_machine::Pages;

/// Allocates a 2 MiB block backed by one huge page, which costs one page fault instead of 512. Pass
/// this function as a machine's [`Memory`](chatroom_machine::Memory).
///
/// If huge pages are scarce or disabled, the block uses ordinary pages. Returns `None` if the
/// platform does not support them, or the allocation fails.
#[must_use]
pub fn huge_pages() -> Option<Box<dyn Pages>> {
    #[cfg(target_os = "linux")]
    return Some(Box::new(linux::HugePage::new().ok()?));
    #[cfg(not(target_os = "linux"))]
    None
}

#[cfg(target_os = "linux")]
mod linux {
    use chatroom_machine::{PAGES_SIZE, Pages};
    use memmap2::{Advice, MmapMut};
    use std::io;

    pub(super) struct HugePage {
        map: MmapMut,
        /// The first offset in `map` that is aligned to the size of a huge page.
        start: usize,
    }

    impl HugePage {
        pub(super) fn new() -> io::Result<Self> {
            let mut page = Self::within(PAGES_SIZE)?;
            // Only recent kernels align such a mapping. Pages that are never touched cost nothing.
            if page.start != 0 {
                page = Self::within(2 * PAGES_SIZE)?;
            }
            page.map.advise(Advice::HugePage)?;
            Ok(page)
        }

        fn within(size: usize) -> io::Result<Self> {
            let map = MmapMut::map_anon(size)?;
            let start = map.as_ptr().addr().wrapping_neg() % PAGES_SIZE;
            Ok(Self { map, start })
        }
    }

    impl Pages for HugePage {
        fn bytes(&self) -> &[u8] {
            &self.map[self.start..][..PAGES_SIZE]
        }

        fn bytes_mut(&mut self) -> &mut [u8] {
            &mut self.map[self.start..][..PAGES_SIZE]
        }
    }

    #[test]
    fn block_is_aligned_wherever_it_is_mapped() {
        // Kernels align no mapping of an odd size.
        let odd = HugePage::within(2 * PAGES_SIZE + 4096).expect("there is memory");
        for mut page in HugePage::new().into_iter().chain([odd]) {
            page.bytes_mut().fill(7);
            assert_eq!(page.bytes().as_ptr().addr() % PAGES_SIZE, 0);
            assert!(page.bytes() == vec![7; PAGES_SIZE]);
        }
    }
}
