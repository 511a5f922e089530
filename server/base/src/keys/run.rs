//! Sorted numbers of an [index](super::index). In a file, they are in pages that end with a checksum.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, ErrorKind};
use std::ops::RangeInclusive;
use std::sync::Arc;

use anabranch_log::disk::DiskFile;
use xxhash_rust::xxh3::xxh3_128_with_seed;

const PAGE_NUMBERS: usize = 255;
const PAGE_BYTES: usize = 4096;
const WRITE_BYTES: usize = 1024 * 1024;

type Page = [[u8; 16]; PAGE_NUMBERS + 1];

pub(super) enum Run {
    Memory(Vec<u128>),
    File(RunFile),
}

pub(super) struct RunFile {
    file: Arc<dyn DiskFile>,
    count: usize,
    /// Last number of each page.
    lasts: Vec<u128>,
}

impl Run {
    pub(super) fn count(&self) -> usize {
        match self {
            Self::Memory(numbers) => numbers.len(),
            Self::File(run) => run.count,
        }
    }

    /// Adds the numbers of a range to `found`, until that has `limit`.
    pub(super) fn find(
        &self,
        range: &RangeInclusive<u128>,
        limit: usize,
        found: &mut Vec<u128>,
    ) -> io::Result<()> {
        let mut numbers = Numbers::from(self, *range.start());
        while found.len() < limit
            && let Some(number) = numbers.next()?.filter(|number| number <= range.end())
        {
            found.push(number);
        }
        Ok(())
    }

    /// Writes the numbers of several runs into an empty file.
    pub(super) fn merge(
        runs: &[Arc<Self>],
        file: Arc<dyn DiskFile>,
        syncs: bool,
        goes_on: &dyn Fn() -> bool,
    ) -> io::Result<Self> {
        let mut sources = Vec::from_iter(runs.iter().map(|run| Numbers::from(run, 0)));
        let mut heads = BinaryHeap::new();
        for (nth, source) in sources.iter_mut().enumerate() {
            heads.extend(source.next()?.map(|number| Reverse((number, nth))));
        }
        let mut new = RunFile { file, count: 0, lasts: Vec::new() };
        let (mut page, mut waiting) = (Vec::new(), Vec::new());
        while let Some(Reverse((number, nth))) = heads.pop() {
            heads.extend(sources[nth].next()?.map(|number| Reverse((number, nth))));
            page.push(number);
            if page.len() == PAGE_NUMBERS || heads.is_empty() {
                waiting.extend_from_slice(new.add_page(&page).as_flattened());
                page.clear();
            }
            if waiting.len() >= WRITE_BYTES || heads.is_empty() {
                goes_on().then_some(()).ok_or(ErrorKind::Interrupted)?;
                let at = new.lasts.len() * PAGE_BYTES - waiting.len();
                new.file.write_all_at(at as u64, &[&waiting])?;
                waiting.clear();
                if syncs {
                    new.file.sync()?;
                }
            }
        }
        Ok(Self::File(new))
    }
}

impl RunFile {
    /// Counts a further page, and returns its bytes.
    fn add_page(&mut self, numbers: &[u128]) -> Page {
        let mut page: Page = [[0; 16]; _];
        page.iter_mut().zip(numbers).for_each(|(slot, number)| *slot = number.to_le_bytes());
        page[PAGE_NUMBERS] = checksum(&page, self.lasts.len());
        self.count += numbers.len();
        self.lasts.extend(numbers.last());
        page
    }

    fn read_page(&self, nth: usize, page: &mut Page) -> io::Result<()> {
        self.file.read_exact_at((nth * PAGE_BYTES) as u64, page.as_flattened_mut())?;
        if page[PAGE_NUMBERS] != checksum(page, nth) {
            let what = "a page of its index is damaged; a start builds the index again";
            return Err(io::Error::new(ErrorKind::InvalidData, what));
        }
        Ok(())
    }
}

fn checksum(page: &Page, nth: usize) -> [u8; 16] {
    xxh3_128_with_seed(page[..PAGE_NUMBERS].as_flattened(), nth as u64).to_le_bytes()
}

/// Reader of a run, from a number on.
struct Numbers<'a> {
    run: &'a Run,
    from: u128,
    /// Place of the next number. Before the first page is read, it is the start of that page.
    at: usize,
    page: Page,
}

impl<'a> Numbers<'a> {
    fn from(run: &'a Run, from: u128) -> Self {
        let at = match run {
            Run::Memory(numbers) => numbers.partition_point(|number| *number < from),
            Run::File(run) => run.lasts.partition_point(|last| *last < from) * PAGE_NUMBERS,
        };
        Self { run, from, at, page: [[0; 16]; _] }
    }

    fn next(&mut self) -> io::Result<Option<u128>> {
        if self.at >= self.run.count() {
            return Ok(None);
        }
        let number = match self.run {
            Run::Memory(numbers) => numbers[self.at],
            Run::File(run) => {
                if self.at.is_multiple_of(PAGE_NUMBERS) {
                    run.read_page(self.at / PAGE_NUMBERS, &mut self.page)?;
                    let used = &self.page[..PAGE_NUMBERS.min(run.count - self.at)];
                    self.at += used.partition_point(|it| u128::from_le_bytes(*it) < self.from);
                }
                u128::from_le_bytes(self.page[self.at % PAGE_NUMBERS])
            }
        };
        self.at += 1;
        Ok(Some(number))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use anabranch_log::disk::{Disk, MemoryDisk, OpenMode};

    use super::*;

    #[test]
    fn a_flipped_bit_is_an_error_and_never_an_absent_number() {
        let disk = MemoryDisk::new(0);
        let file = disk.open(Path::new("run"), OpenMode::CreateNew).unwrap();
        let sources = [Arc::new(Run::Memory((0..300).collect()))];
        let run = Run::merge(&sources, file, false, &|| true).unwrap();
        for bit in (0..2 * PAGE_BYTES as u64 * 8).step_by(61) {
            disk.flip_bit(Path::new("run"), bit);
            let error = run.find(&(250..=260), 99, &mut Vec::new()).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidData);
            disk.flip_bit(Path::new("run"), bit);
        }
        let mut found = Vec::new();
        run.find(&(250..=260), 99, &mut found).unwrap();
        assert_eq!(found, Vec::from_iter(250..=260));
    }
}
