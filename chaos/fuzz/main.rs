//! Fuzzes every decoder with libFuzzer; see the `run` script.
//!
//! `CRYPTORUN_DECODER` selects the decoder; without it, the program lists the names. A panic, stack overflow, exceeded
//! memory limit or hang ends the run and saves the input.

#![no_main]

mod approvals;

use cryptorun_platform::decoders::Decoder;
use libfuzzer_sys::{Corpus, fuzz_target};
use std::sync::OnceLock;

fn all_decoders() -> impl Iterator<Item = (&'static str, Decoder)> {
    let lists = [
        cryptorun_platform::decoders::ALL,
        cryptorun_raft::decoders::ALL,
        cryptorun_worker::app::decoders::ALL,
        cryptorun_control::decoders::ALL,
        cryptorun_cli::decoders::ALL,
        approvals::ALL,
    ];
    lists.into_iter().flatten().copied()
}

static SELECTED_DECODER: OnceLock<Decoder> = OnceLock::new();

fn select_decoder() {
    let name = std::env::var("CRYPTORUN_DECODER").unwrap_or_default();
    match all_decoders().find(|(known, _)| *known == name) {
        Some((_, decoder)) => drop(SELECTED_DECODER.set(decoder)),
        None => {
            all_decoders().for_each(|(name, _)| println!("{name}"));
            std::process::exit(if name.is_empty() { 0 } else { 2 });
        }
    }
}

// Select the decoder before fuzzing starts, because libFuzzer treats any later exit as a crash.
fuzz_target!(init: select_decoder(), |bytes: &[u8]| -> Corpus {
    if let Some(decoder) = SELECTED_DECODER.get() {
        decoder(bytes);
    }
    Corpus::Keep
});
