//! An external merge sort of lines. Its temporary files have no names, so they are gone when the
//! process ends in any way.

use crate::commands::disk_usage::DiskUsage;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Lines, Seek};
use std::mem;
use tempfile::NamedTempFile;

/// How many bytes of lines are sorted in memory.
const RUN_SIZE: usize = 4 << 20;
/// This many runs of one level are merged into one of the next, so few files are ever open.
const FAN_IN: usize = 32;
/// How many bytes are written at once, after checking that the disk has room for them.
const WRITE_SIZE: usize = 64 << 10;

pub(super) struct Sorter {
    run_size: usize,
    lines: Vec<String>,
    size: usize,
    /// From the highest level to the lowest.
    runs: Vec<Run>,
    usage: DiskUsage,
}

/// A file of sorted lines.
struct Run {
    file: File,
    /// How many merges its lines have passed.
    level: u32,
}

impl Default for Sorter {
    fn default() -> Self {
        Self {
            run_size: RUN_SIZE,
            lines: Vec::new(),
            size: 0,
            runs: Vec::new(),
            usage: DiskUsage::default(),
        }
    }
}

impl Sorter {
    /// Adds a line, which has no line feed or carriage return.
    pub(super) fn push(&mut self, line: String) -> io::Result<()> {
        self.size += line.capacity() + size_of::<String>();
        self.lines.push(line);
        if self.size >= self.run_size {
            self.spill()?;
        }
        Ok(())
    }

    /// Returns all lines so far, in order.
    pub(super) fn sorted(&mut self) -> io::Result<Merge<'_>> {
        if !self.lines.is_empty() {
            self.spill()?;
        }
        Merge::new(&self.runs)
    }

    fn spill(&mut self) -> io::Result<()> {
        let mut lines = mem::take(&mut self.lines);
        self.size = 0;
        lines.sort_unstable();
        let run = Run::write(lines.into_iter().map(Ok), 0, &mut self.usage)?;
        self.runs.push(run);
        while let Some(first) = self.runs.len().checked_sub(FAN_IN)
            && self.runs[first].level == self.runs[first + FAN_IN - 1].level
        {
            let runs = self.runs.split_off(first);
            let run = Run::write(Merge::new(&runs)?, runs[0].level + 1, &mut self.usage)?;
            self.runs.push(run);
        }
        Ok(())
    }
}

impl Run {
    fn write(
        lines: impl Iterator<Item = io::Result<String>>,
        level: u32,
        usage: &mut DiskUsage,
    ) -> io::Result<Self> {
        let file = NamedTempFile::new()?.into_file();
        let mut buffer = String::new();
        for line in lines {
            buffer.push_str(&line?);
            buffer.push('\n');
            if buffer.len() >= WRITE_SIZE {
                usage.write(&file, buffer.as_bytes())?;
                buffer.clear();
            }
        }
        usage.write(&file, buffer.as_bytes())?;
        Ok(Self { file, level })
    }
}

/// The lines of several runs, in order.
pub(super) struct Merge<'a> {
    readers: Vec<Lines<BufReader<&'a File>>>,
    /// The next line of each reader, with the reader's index.
    heads: BinaryHeap<Reverse<(String, usize)>>,
}

impl<'a> Merge<'a> {
    fn new(runs: &'a [Run]) -> io::Result<Self> {
        let mut merge = Self {
            readers: Vec::new(),
            heads: BinaryHeap::new(),
        };
        for (index, run) in runs.iter().enumerate() {
            let mut file = &run.file;
            file.rewind()?;
            merge.readers.push(BufReader::new(file).lines());
            merge.advance(index)?;
        }
        Ok(merge)
    }

    fn advance(&mut self, index: usize) -> io::Result<()> {
        if let Some(line) = self.readers[index].next() {
            self.heads.push(Reverse((line?, index)));
        }
        Ok(())
    }
}

impl Iterator for Merge<'_> {
    type Item = io::Result<String>;

    fn next(&mut self) -> Option<Self::Item> {
        let Reverse((line, index)) = self.heads.pop()?;
        Some(self.advance(index).map(|()| line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(8))]

        #[test]
        fn lines_come_back_in_order_from_few_files(
            mut lines in vec("[ab\té]{0,4}", 0..1_500),
            run_size in 0..60_usize,
        ) {
            let mut sorter = Sorter { run_size, ..Sorter::default() };
            for line in &lines {
                sorter.push(line.clone()).unwrap();
                prop_assert!(sorter.runs.len() <= 2 * FAN_IN);
            }
            lines.sort();
            for _ in 0..2 {
                let sorted: Vec<_> = sorter.sorted().unwrap().map(Result::unwrap).collect();
                prop_assert_eq!(&sorted, &lines);
            }
        }
    }
}
