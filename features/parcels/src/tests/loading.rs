//! The formats, and what a loader does with files, calls and references that are not as they should be.

use super::*;
use crate::Reference;
use crate::fuzz_targets::parcel_load;
use crate::load::Section;
use crate::seal::Seal;

/// Returns a stored parcel with the batch in its section 0, and the call for `A`.
fn stored(bytes: usize) -> (Bytes, Vec<u8>, Load) {
    let mut scene = Scene::busy(settings());
    let batch = scene.batch(bytes);
    scene.offer_batch(&batch, &[A]).expect("gathered");
    scene.offer(bytes, &[A, B]).expect("gathered");
    scene.pass(250);
    scene.end_puts(true);
    (batch, scene.bucket.pop_first().expect("a parcel").1, scene.loads.remove(0).1)
}

fn example() -> Load {
    let sections =
        vec![Section { number: 1, position: 0, length: 21 }, Section { number: 0, position: 40, length: 16 }];
    Load { seal: Seal { id: ParcelId::new(0x0102), key: [7; 32] }, sections }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Brokers of different releases exchange these bytes. The section's were computed with OpenSSL.
#[test]
fn section_and_call_keep_their_bytes() {
    let mut file = b"batch".to_vec();
    example().seal.close(1, &mut file, 0);
    assert_eq!(hex(&file), "5229cd035c8eb318d66adf156a68f0a230b3219644");
    assert_eq!(example().to_bytes(), include_bytes!("../../../../tests/fuzz/corpus/parcel_load/two_gets")[..]);
}

#[test]
fn records_are_not_in_the_file_and_the_key_is_not_printed() {
    let (batch, file, _) = stored(300);
    assert!(!file.windows(8).any(|window| batch.starts_with(window)));
    assert!(!format!("{:?}", example()).contains('7'));
}

#[test]
fn changed_moved_or_foreign_section_is_not_loaded() {
    let (_, file, load) = stored(150);
    let check = |load: &Load, file: &[u8], answer| {
        let mut loader = Loader::new(&settings());
        assert_eq!(load_from(&mut loader, load.clone(), file, Instant::now()), answer);
        assert_eq!(loader.memory_bytes(), if answer == Answer::Loaded { file.len() } else { 0 });
    };
    check(&load, &file, Answer::Loaded);
    for at in 0..file.len() {
        let mut changed = file.clone();
        changed[at] ^= 1;
        check(&load, &changed, Answer::Failed);
    }
    let (first, second) = file.split_at(file.len() / 2);
    check(&load, &[second, first].concat(), Answer::Failed);
    for seal in [Seal { id: ParcelId::new(1), ..load.seal }, Seal { key: [1; 32], ..load.seal }] {
        check(&Load { seal, ..load.clone() }, &file, Answer::Failed);
    }
}

#[test]
fn missing_or_short_result_of_a_get_is_a_failure() {
    let (_, file, load) = stored(150);
    for parts in [vec![], vec![Bytes::new()], vec![Bytes::copy_from_slice(&file[..file.len() - 1])]] {
        let loading = Loader::new(&settings()).begin(load.clone()).expect("there is memory");
        assert_eq!(loading.open(&parts).err(), Some(Answer::Failed));
    }
}

#[test]
fn reference_outside_of_a_section_resolves_to_nothing() {
    let ((batch, file, load), mut loader) = (stored(150), Loader::new(&settings()));
    let good = Reference { parcel: load.parcel(), section: 0, position: 0, length: 150 };
    load_from(&mut loader, load, &file, Instant::now());
    for bad in [
        Reference { parcel: ParcelId::new(1), ..good },
        Reference { section: 2, ..good },
        Reference { position: 1, ..good },
        Reference { position: u32::MAX, length: u32::MAX, ..good },
    ] {
        assert_eq!(loader.resolve(&bad), None);
    }
    assert_eq!(loader.resolve(&good), Some(batch));
}

#[test]
fn loader_refuses_until_the_last_slice_is_dropped() {
    let ((_, file, load), now) = (stored(3_000), Instant::now());
    let mut loader = Loader::new(&Settings { memory_bytes: 4 * file.len(), ..settings() });
    let running = loader.begin(load.clone());
    assert_eq!(load_from(&mut loader, load.clone(), &file, now), Answer::Full);
    drop(running);
    assert_eq!(load_from(&mut loader, load.clone(), &file, now), Answer::Loaded);
    let slice = loader.resolve(&Reference { parcel: load.parcel(), section: 0, position: 0, length: 3_000 });
    loader.expire(now + ms(5_000));
    assert_eq!(load_from(&mut loader, load.clone(), &file, now), Answer::Full);
    drop(slice);
    assert_eq!(load_from(&mut loader, load, &file, now), Answer::Loaded);
}

#[test]
fn call_with_impossible_sections_is_refused() {
    let section = |position, length| Section { number: 0, position, length };
    let many = (0..=crate::load::BATCHES_MAX as u32).map(|at| section(at * 16, 16)).collect();
    for sections in [vec![], vec![section(0, 15)], vec![section(0, 20), section(19, 20)], many] {
        assert_eq!(Load::from_bytes(&Load { sections, ..example() }.to_bytes()), None);
    }
}

#[test]
fn corpus_with_any_byte_changed_or_cut_breaks_no_loader() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fuzz/corpus/parcel_load");
    for entry in std::fs::read_dir(folder).expect("the corpus") {
        let whole = std::fs::read(entry.expect("an entry").path()).expect("an input");
        for (at, byte) in (0..whole.len()).flat_map(|at| [0, 1, 0x7f, 0x80, 0xff].map(|byte| (at, byte))) {
            let mut changed = whole.clone();
            changed[at] = byte;
            parcel_load(&changed);
            parcel_load(&whole[..=at]);
        }
    }
}
