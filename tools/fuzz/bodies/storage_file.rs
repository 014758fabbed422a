//! Any bytes as the file of a volume (a server's durable sequence of records): they are read or
//! rejected, and records that were read survive being written and read again. A truncated file
//! yields a prefix of its records, and a flipped bit is detected.

use chatroom_machine::{Volume, VolumeKind};
use chatroom_storage::{BLOCK_SIZE, Damage, Scan, encode_batch, encode_header, encode_record};

const VOLUME: Volume = Volume {
    name: "log",
    kind: VolumeKind::Log,
};

/// Reads `data` as a file, then writes parts of it as the records of a new file and damages that.
pub(crate) fn storage_file(data: &[u8]) {
    if let Ok((first, records, _)) = read(data) {
        assert!(records.len() < data.len());
        let (_, again, _) = read(&write(first, &records, 3)).expect("it was just written");
        assert_eq!(records, again);
    }
    let [which, position, more, rest @ ..] = data else {
        return;
    };
    let size = usize::from(*which) % 40 + 1;
    let records: Vec<Vec<u8>> = rest.chunks(size).map(<[u8]>::to_vec).collect();
    let mut file = write(u64::from(*which), &records, usize::from(*more) % 40 + 1);
    let at = (usize::from(*position) * 256 + usize::from(*more)) % file.len();
    let before = match read(&file[..at]) {
        Ok((_, before, _)) => before,
        Err(Damage::TornHeader) => vec![],
        Err(damage) => panic!("a file that ends at {at} is torn, not {damage}"),
    };
    assert!(records.starts_with(&before));
    file[at] ^= 1 << (which % 8);
    assert!(read(&file).is_err(), "a flipped bit at {at} went unnoticed");
}

type Read = (u64, Vec<Vec<u8>>, bool);

/// Returns the first number, the records, and whether a torn batch follows.
fn read(file: &[u8]) -> Result<Read, Damage> {
    let mut scan = Scan::new(file)?;
    let first = scan.header().first;
    let mut records = Vec::new();
    while let Some(record) = scan.next()? {
        assert_eq!(record.number, first + records.len() as u64);
        records.push(record.bytes.to_vec());
    }
    assert_eq!(scan.intact_len() % BLOCK_SIZE, 0);
    Ok((first, records, scan.is_torn()))
}

/// Writes records, up to `most` in a batch.
fn write(first: u64, records: &[Vec<u8>], most: usize) -> Vec<u8> {
    let mut file = Vec::new();
    encode_header(&VOLUME, first, &mut file);
    let mut numbers = first..;
    for (at, records) in (1..).zip(records.chunks(most)) {
        let mut batch = Vec::new();
        for (record, number) in records.iter().zip(numbers.by_ref()) {
            encode_record(number, record, &mut batch);
        }
        encode_batch(at, &batch, &mut file);
    }
    file
}
