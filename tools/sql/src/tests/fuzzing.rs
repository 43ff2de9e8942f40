//! Runs the fuzz targets on their corpus, and on seeded changes of it.

use std::path::Path;

use flowstone_basics::random::Random;

use crate::fuzz_targets::TARGETS;

#[test]
fn fuzz_targets_accept_their_corpus_and_its_mutations() {
    let mut random = Random::from_seed(118);
    for ((name, target), rounds) in TARGETS.into_iter().zip([60, 3000]) {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fuzz/corpus").join(name);
        let mut paths: Vec<_> =
            folder.read_dir().expect("a corpus").map(|entry| entry.expect("a file").path()).collect();
        paths.sort();
        let inputs: Vec<_> = paths.iter().map(|path| std::fs::read(path).expect("a readable file")).collect();
        assert!(!inputs.is_empty(), "no corpus for {name}");
        let is_sign = |byte: &u8| b" ,:".contains(byte);
        let pieces: Vec<&[u8]> = inputs.iter().flat_map(|input| input.split_inclusive(is_sign)).collect();
        for input in &inputs {
            target(input);
            for _ in 0..rounds {
                let mut changed: Vec<&[u8]> = input.split_inclusive(is_sign).collect();
                let (at, piece) = (random.index(changed.len()), random.one_of(&pieces));
                changed[at] = &piece[..if random.one_in(4) { random.index(piece.len()) } else { piece.len() }];
                target(&changed.concat());
            }
        }
    }
}
