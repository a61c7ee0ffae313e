//! Fuzzes every decoder with mutations of the corpus in `chaos/fuzz`: truncated, bit-flipped, spliced and extended
//! according to a seed.
//!
//! Unlike `chaos/fuzz`, this is not coverage-guided, and so needs no special build.

#[path = "../fuzz/approvals.rs"]
mod approvals;

use crate::crash::{catch_panics, count_panics};
use cryptorun_platform::decoders::Decoder;
use cryptorun_platform::random::{Random, SeededRandom};
use std::io;
use std::path::{Path, PathBuf};

/// The result of fuzzing one decoder.
#[derive(Debug)]
pub struct FuzzResult {
    pub name: &'static str,
    pub inputs: usize,
    pub runs: u64,
    /// The first input that caused a panic, and the panic message.
    pub failure: Option<(Vec<u8>, String)>,
}

/// Boundary values that commonly break length and count fields.
const BOUNDARY_VALUES: [u64; 6] = [0, 1, 0x7FFF_FFFF, 0xFFFF_FFFF, u64::MAX - 1, u64::MAX];

/// Returns the directory of the checked-in corpus.
pub fn corpus() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus")
}

/// Feeds each decoder its corpus, followed by `runs` mutated inputs.
pub fn fuzz_decoders(corpus: &Path, runs: u64, seed: u64) -> io::Result<Vec<FuzzResult>> {
    count_panics();
    let lists = [
        cryptorun_platform::decoders::ALL,
        cryptorun_raft::decoders::ALL,
        cryptorun_worker::app::decoders::ALL,
        cryptorun_control::decoders::ALL,
        approvals::ALL,
    ];
    let all = lists.into_iter().flatten();
    all.map(|(name, decoder)| fuzz_decoder(name, *decoder, &corpus.join(name), runs, seed))
        .collect()
}

fn fuzz_decoder(
    name: &'static str,
    decoder: Decoder,
    dir: &Path,
    runs: u64,
    seed: u64,
) -> io::Result<FuzzResult> {
    let mut samples = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        samples.push(std::fs::read(entry?.path())?);
    }
    samples.sort(); // Sort the samples, because the order of a directory listing is not deterministic.
    let random = SeededRandom::new(seed);
    let mut result = FuzzResult { name, inputs: samples.len(), runs: 0, failure: None };
    let first = samples.iter().cloned();
    let more = (0..runs).map(|_| mutate(&samples, &random));
    for input in first.chain(more) {
        result.runs += 1;
        if let Err(why) = catch_panics(|| decoder(&input)) {
            result.failure = Some((input, why));
            break;
        }
    }
    Ok(result)
}

fn mutate(samples: &[Vec<u8>], random: &SeededRandom) -> Vec<u8> {
    let below = |n: usize| random.below(n.max(1) as u64) as usize;
    let mut bytes = samples.get(below(samples.len())).cloned().unwrap_or_default();
    for _ in 0..=below(4) {
        let at = below(bytes.len());
        match below(6) {
            0 => bytes.truncate(at),
            1 => {
                if let Some(byte) = bytes.get_mut(at) {
                    *byte ^= 1 << below(8);
                }
            }
            2 => bytes.insert(at, below(256) as u8),
            3 => drop(bytes.splice(at..at, std::iter::repeat_n(below(256) as u8, below(40)))),
            4 => {
                let edge = BOUNDARY_VALUES[below(BOUNDARY_VALUES.len())].to_le_bytes();
                let width = [1, 2, 4, 8][below(4)].min(bytes.len() - at);
                bytes[at..at + width].copy_from_slice(&edge[..width]);
            }
            _ => {
                let other = samples.get(below(samples.len())).cloned().unwrap_or_default();
                bytes.truncate(at);
                bytes.extend_from_slice(&other[below(other.len()).min(other.len())..]);
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_decoder_has_a_corpus_and_survives_mutations() {
        for result in fuzz_decoders(&corpus(), 400, 1).unwrap() {
            assert!(result.inputs > 0, "{} has no corpus", result.name);
            assert_eq!(result.failure, None, "{}", result.name);
        }
    }

    #[test]
    fn a_decoder_that_trusts_a_length_is_caught() {
        let trusting: Decoder = |bytes| {
            if let Some((len, rest)) = bytes.split_first() {
                let _ = &rest[..usize::from(*len)];
            }
        };
        let dir =
            std::env::temp_dir().join(format!("cryptorun-corrupt-input-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join("one"), [3, 1, 2, 3]).unwrap();
        count_panics();
        let result = fuzz_decoder("trusting", trusting, &dir, 1000, 1).unwrap();
        std::fs::remove_dir_all(&dir).unwrap();
        assert!(result.failure.is_some_and(|(_, why)| why.contains("panic")));
    }
}
