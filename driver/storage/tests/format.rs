//! The format: what is written is read back, a torn batch is cut off, and changes are detected.

use chatroom_machine::{Volume, VolumeKind};
use chatroom_storage::{BLOCK_SIZE, Damage, Scan, encode_batch, encode_header, encode_record};
use proptest::collection::vec;
use proptest::prelude::*;

const VOLUME: Volume = Volume {
    name: "votes",
    kind: VolumeKind::Log,
};

type Batches = Vec<Vec<Vec<u8>>>;

fn file(first: u64, batches: &[Vec<Vec<u8>>]) -> Vec<u8> {
    let mut file = Vec::new();
    encode_header(&VOLUME, first, &mut file);
    let mut numbers = first..;
    for (at, records) in (1..).zip(batches) {
        let mut batch = Vec::new();
        for (record, number) in records.iter().zip(numbers.by_ref()) {
            encode_record(number, record, &mut batch);
        }
        encode_batch(at, &batch, &mut file);
    }
    file
}

/// Returns the records of a file, and whether a torn batch follows them.
fn read(file: &[u8]) -> Result<(Vec<Vec<u8>>, bool), Damage> {
    let mut scan = Scan::new(file)?;
    let mut records = Vec::new();
    while let Some(record) = scan.next()? {
        records.push(record.bytes.to_vec());
    }
    Ok((records, scan.is_torn()))
}

/// Generates batches whose records often end in zeros, which look like padding.
fn batches() -> impl Strategy<Value = Batches> {
    let record = (vec(any::<u8>(), 0..400), 0..200_usize).prop_map(|(mut record, zeros)| {
        record.resize(record.len() + zeros, 0);
        record
    });
    vec(vec(record, 1..4), 0..12)
}

proptest! {
    #[test]
    fn written_records_are_read_back(first in 0..u64::MAX / 2, batches in batches(), zeros in 0..2000_usize) {
        let mut file = file(first, &batches);
        let whole = file.len();
        file.resize(whole + zeros, 0);
        let mut scan = Scan::new(&file).unwrap();
        let header = scan.header().clone();
        prop_assert_eq!((&*header.name, header.kind, header.first), ("votes", VolumeKind::Log, first));
        for (number, record) in (first..).zip(batches.iter().flatten()) {
            let found = scan.next().unwrap().unwrap();
            prop_assert_eq!((found.number, found.bytes), (number, &record[..]));
        }
        prop_assert_eq!(scan.next(), Ok(None));
        prop_assert_eq!((scan.intact_len(), scan.is_torn()), (whole, false));
        prop_assert_eq!(scan.batches(), batches.len() as u64 + 1);
    }

    #[test]
    fn truncated_files_end_with_a_complete_batch(batches in batches(), end in any::<prop::sample::Index>()) {
        let whole = file(7, &batches);
        let end = end.index(whole.len());
        match read(&whole[..end]) {
            Err(Damage::TornHeader) => prop_assert!(end < BLOCK_SIZE),
            Ok((found, _)) => {
                let complete = (0..=batches.len()).rfind(|&count| file(7, &batches[..count]).len() <= end);
                let expected = batches[..complete.unwrap()].concat();
                prop_assert_eq!(found, expected);
            }
            Err(damage) => prop_assert!(false, "{} at {end}", damage),
        }
    }

    #[test]
    fn missing_blocks_of_the_last_batch_are_no_corruption(batches in batches(), lost in vec(any::<bool>(), 12)) {
        prop_assume!(!batches.is_empty());
        let before = file(7, &batches[..batches.len() - 1]);
        let mut whole = file(7, &batches);
        let blocks = whole[before.len()..].chunks_mut(BLOCK_SIZE).zip(&lost);
        let mut some = false;
        let mut all = true;
        for (block, &lost) in blocks {
            if lost {
                block.fill(0);
            }
            some = some || lost;
            all = all && lost;
        }
        let expected = if some { &batches[..batches.len() - 1] } else { &batches[..] };
        prop_assert_eq!(read(&whole), Ok((expected.concat(), some && !all)));
    }

    #[test]
    fn a_missing_block_before_the_last_batch_is_corruption(batches in batches(), lost in any::<prop::sample::Index>()) {
        prop_assume!(batches.len() > 1);
        let before = file(7, &batches[..batches.len() - 1]);
        let mut whole = file(7, &batches);
        let lost = lost.index(before.len() / BLOCK_SIZE);
        whole[lost * BLOCK_SIZE..][..BLOCK_SIZE].fill(0);
        let corrupt = matches!(read(&whole), Err(Damage::Corrupt { .. }));
        prop_assert!(corrupt);
    }

    #[test]
    fn every_flipped_bit_is_detected(batches in batches(), from in 0..61_usize) {
        let mut file = file(7, &batches);
        for bit in (from..file.len() * 8).step_by(61) {
            file[bit / 8] ^= 1 << (bit % 8);
            let found = read(&file);
            let named = match found {
                Err(Damage::Corrupt { offset, .. }) => offset <= bit / 8,
                Err(Damage::NotAVolume) => bit < 64,
                Err(Damage::Version(_)) => bit / 8 == 8,
                Err(_) | Ok(_) => false,
            };
            prop_assert!(named, "bit {bit}: {found:?}");
            file[bit / 8] ^= 1 << (bit % 8);
        }
    }

    #[test]
    fn reordered_records_are_detected(records in vec(vec(any::<u8>(), 0..60), 2..12), one in 0..12_usize, other in 0..12_usize) {
        let (one, other) = if one <= other { (one, other) } else { (other, one) };
        prop_assume!(other < records.len() && records[one] != records[other]);
        let mut order: Vec<_> = (0..records.len()).collect();
        order.swap(one, other);
        let mut file = file(7, &[]);
        let mut batch = Vec::new();
        for at in order {
            encode_record(7 + at as u64, &records[at], &mut batch);
        }
        encode_batch(1, &batch, &mut file);
        let corrupt = matches!(read(&file), Err(Damage::Corrupt { .. }));
        prop_assert!(corrupt);
    }

    #[test]
    fn random_bytes_give_no_records(noise in vec(any::<u8>(), 0..1200)) {
        let _ = read(&noise);
        let mut behind = file(0, &[vec![b"one".to_vec()]]);
        behind.extend_from_slice(&noise);
        if let Ok((found, _)) = read(&behind) {
            prop_assert_eq!(found, [b"one".to_vec()]);
        }
    }
}

/// If the batch after the page had the mark of the first one in it, they would pass for one batch.
#[test]
fn a_lost_page_before_the_last_batch_is_corruption() {
    const PAGE: usize = 8 * BLOCK_SIZE;
    // The number of blocks in each batch. The first page also contains the header.
    for (sizes, page) in [(&[3, 2, 2, 1][..], 0), (&[7, 3, 3, 2, 1], 1)] {
        let batches: Batches = sizes
            .iter()
            .map(|blocks| vec![vec![1; blocks * BLOCK_SIZE - 100]])
            .collect();
        let mut file = file(7, &batches);
        assert_eq!(file.len(), (page + 1) * PAGE + BLOCK_SIZE);
        file[page * PAGE..][..PAGE].fill(0);
        let found = read(&file);
        assert!(matches!(found, Err(Damage::Corrupt { .. })), "{found:?}");
    }
}

/// The layout is stable: existing files must stay readable.
#[test]
fn byte_layout_is_stable() {
    let file = file(258, &[vec![b"abc".to_vec()]]);
    // The checksums were computed by another program.
    let header = [
        b"chatvol\n\x03\0votes".as_slice(),
        &[0; 27],
        &[2, 1, 0, 0, 0, 0, 0, 0],
        &[0xf3, 0x07, 0x5d, 0xd9],
    ]
    .concat();
    let batch = [&[4, 0, 0, 0, 0x48, 0x22, 0xdb, 0x3b][..], b"abc"].concat();
    let mut expected = vec![0; 2 * BLOCK_SIZE];
    expected[..header.len()].copy_from_slice(&header);
    expected[BLOCK_SIZE..][..batch.len()].copy_from_slice(&batch);
    (expected[511], expected[1023]) = (0xc2, 0xc7);
    assert_eq!(file, expected);
}

#[test]
fn errors_describe_the_damage() {
    let message = |file: &[u8]| match Scan::new(file) {
        Ok(_) => "nothing".to_owned(),
        Err(damage) => damage.to_string(),
    };
    let mut newer = file(0, &[]);
    newer[8] = 9;
    assert_eq!(
        message(&newer),
        "it has format version 9, but only version 3 is supported"
    );
    assert_eq!(
        message(b"a shopping list"),
        "it does not begin with \"chatvol\\n\", so it is not a volume file"
    );
    let mut wrong = file(0, &[vec![b"a record".to_vec()]]);
    wrong[BLOCK_SIZE + 10] ^= 1;
    assert_eq!(
        read(&wrong).unwrap_err().to_string(),
        "corrupt at byte 512: a record's checksum is wrong"
    );
}
