//! Fuzz targets for the formats of signed approvals. They are here because `cryptorun-core` has no list of decoders; the
//! simulator's `corrupt-input` includes this file too.

use cryptorun_core::model::roster::Roster;
use cryptorun_core::model::roster::chain::RosterChain;
use cryptorun_core::model::statement::{
    ProposalId, SignedStatement, Statement, split_audit_detail,
};
use cryptorun_core::types::ssh::{PublicKey, Signature};
use cryptorun_core::types::token::Token;
use cryptorun_platform::decoders::Decoder;

pub const ALL: &[(&str, Decoder)] = &[
    ("ssh_signature", signature),
    ("ssh_public_key", public_key),
    ("statement", statement),
    ("roster", roster),
];

const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
/// The line length of an armored SSH signature.
const ARMOR_COLUMNS: usize = 70;
/// The message of the signatures in the corpus.
const MESSAGE: &str = "a statement\n";

/// Parses the input as an armored signature, and also as the binary content of one, which mutated text rarely reaches.
fn signature(bytes: &[u8]) {
    let lines: Vec<_> = base64(bytes).chunks(ARMOR_COLUMNS).map(text).collect();
    let armored = format!(
        "-----BEGIN SSH SIGNATURE-----\n{}\n-----END SSH SIGNATURE-----\n",
        lines.join("\n")
    );
    for signature in [text(bytes), armored].map(Signature) {
        let claimed = signature.claimed_key();
        if let Ok(key) = signature.verify(MESSAGE) {
            assert_eq!(claimed.ok(), Some(key));
        }
    }
}

/// Parses the input as a line of a `.pub` file, and also as a binary key, which begins with its type's name.
fn public_key(bytes: &[u8]) {
    let name = bytes.get(3).and_then(|length| bytes.get(4..4 + usize::from(*length)));
    let encoded = format!("{} {}", text(name.unwrap_or_default()), text(&base64(bytes)));
    for key in [text(bytes), encoded].iter().filter_map(|line| line.parse::<PublicKey>().ok()) {
        assert!(key.validate().is_ok(), "{key} is not canonical");
        drop((key.fingerprint(), key.passkey_site()));
    }
}

fn statement(bytes: &[u8]) {
    let statement = Statement(text(bytes));
    let _ = (statement.parse::<ProposalId>("request"), statement.parse::<Token>("epoch"));
    drop(statement.with_action(statement.action()));
    if let Some((statement, signature)) = split_audit_detail(&statement.0) {
        drop(signature.verify(&statement.0));
    }
    // A user's text must not add a line.
    let mut written = Statement::new("promote");
    written.push("reason", &statement);
    assert_eq!(written.lines().count(), 2);
}

fn roster(bytes: &[u8]) {
    let statement = Statement(text(bytes));
    if let Some(roster) = Roster::read(&statement) {
        let mut written = Statement::new("change roster");
        roster.write(&mut written);
        assert_eq!(Roster::read(&written), Some(roster));
    }
    drop(RosterChain::default().push(SignedStatement::unsigned(statement)));
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn base64(bytes: &[u8]) -> Vec<u8> {
    let encode = |chunk: &[u8]| {
        let bits =
            (0..3).fold(0, |bits, n| (bits << 8) | chunk.get(n).map_or(0, |it| *it as usize));
        [0, 1, 2, 3]
            .map(|n| if n <= chunk.len() { BASE64[(bits >> (18 - 6 * n)) & 63] } else { b'=' })
    };
    bytes.chunks(3).flat_map(encode).collect()
}
