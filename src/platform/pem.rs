//! Tolerant PEM parser that either reads every block in a file or rejects the file.
//!
//! It accepts blocks that start mid-line (after concatenation without a newline, or after a byte-order mark), text
//! around blocks, and Windows line endings. A malformed block is never skipped, because ignoring a revocation list
//! would admit revoked certificates.

use std::io;
use std::path::{Path, PathBuf};

use rustls::pki_types::pem::{self, PemObject, SectionKind};
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, CertificateSigningRequestDer, PrivateKeyDer,
};

use crate::text::{self, InvalidBytes, NotText};

const BEGIN: &str = "-----BEGIN ";
/// Labels used to detect a BEGIN or END line whose dashes are damaged.
const LABELS: [&str; 4] = ["CERTIFICATE", "CRL", "PRIVATE KEY", "REQUEST"];
/// The dashes of a block that was appended to a UTF-16 file as ASCII, or in the other byte order.
const MISDECODED_DASHES: [&str; 2] = ["\u{2d2d}\u{2d2d}", "\u{2d00}\u{2d00}"];

#[derive(Debug, thiserror::Error)]
pub enum PemError {
    #[error("cannot read {path}")]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{path} holds no {what} in PEM form")]
    Empty { path: PathBuf, what: &'static str },
    #[error("{path} cannot be used: {why}")]
    Damaged { path: PathBuf, why: String },
}

/// The reason why a file is not valid PEM. In an error message, its text is printed after the file's name.
#[derive(Debug, thiserror::Error)]
pub enum PemDefect {
    #[error("the first line of a block is damaged")]
    BeginLine,
    #[error("the last line of a block {0} is missing or damaged")]
    EndLine(String),
    #[error("the line {0:?} should begin or end a block and is damaged")]
    Delimiter(String),
    #[error("a block {0} does not end before the next begins")]
    Unterminated(String),
    #[error("a block {0} in it is damaged: {1}")]
    Body(String, pem::Error),
    #[error("it holds a block {0}, which is not understood{hint}", hint = conversion_hint(.0))]
    Unsupported(String),
    #[error(
        "it is binary, not PEM text: convert it with `openssl x509` (or `crl`, `pkey`) \
         `-inform DER -in FILE`, a .pfx with `openssl pkcs12 -nodes -in FILE`"
    )]
    Binary,
    #[error("it {0}")]
    NotText(NotText),
    #[error("it joins files of different encodings: save each as UTF-8, and join them again")]
    MixedEncodings,
}

/// The blocks of a PEM file, grouped by kind in file order.
#[derive(Debug, Default)]
pub struct PemBlocks {
    pub certificates: Vec<CertificateDer<'static>>,
    pub keys: Vec<PrivateKeyDer<'static>>,
    /// Whether the file contains a password-protected key.
    pub has_encrypted_key: bool,
    pub crls: Vec<CertificateRevocationListDer<'static>>,
    pub requests: Vec<CertificateSigningRequestDer<'static>>,
}

impl PemBlocks {
    pub fn read(path: &Path) -> Result<Self, PemError> {
        let file = std::fs::read(path)
            .map_err(|source| PemError::Unreadable { path: path.to_owned(), source })?;
        Self::parse(&file)
            .map_err(|defect| PemError::Damaged { path: path.to_owned(), why: defect.to_string() })
    }

    pub fn parse(file: &[u8]) -> Result<Self, PemDefect> {
        // Every DER certificate, revocation list and PKCS#12 file starts with these bytes.
        if let [0x30, 0x80..=0xff, ..] = file {
            return Err(PemDefect::Binary);
        }
        let text = text::decode(file, InvalidBytes::Replace).map_err(PemDefect::NotText)?;
        if MISDECODED_DASHES.iter().any(|dashes| text.contains(dashes)) {
            return Err(PemDefect::MixedEncodings);
        }
        let mut blocks = Self::default();
        let mut rest = text.as_str();
        while let Some((before, block)) = rest.split_once(BEGIN) {
            reject_damaged_delimiters(before)?;
            let label = block.split_once("-----").map(|(label, _)| label);
            let label = label
                .filter(|label| label.chars().all(|c| c.is_ascii_alphanumeric() || c == ' '))
                .ok_or(PemDefect::BeginLine)?;
            let end = format!("-----END {label}-----");
            let (body, after) = block[label.len() + 5..]
                .split_once(&end)
                .ok_or_else(|| PemDefect::EndLine(label.to_owned()))?;
            if body.contains("-----") {
                return Err(PemDefect::Unterminated(label.to_owned()));
            }
            blocks.add_block(label, body)?;
            rest = after;
        }
        reject_damaged_delimiters(rest)?;
        Ok(blocks)
    }

    fn add_block(&mut self, label: &str, body: &str) -> Result<(), PemDefect> {
        let unsupported = || PemDefect::Unsupported(label.to_owned());
        let kind = match label {
            "X509 CERTIFICATE" => "CERTIFICATE",
            "NEW CERTIFICATE REQUEST" => "CERTIFICATE REQUEST",
            // OpenSSL writes parameters before a generated key. The key repeats them, so they can be ignored.
            "EC PARAMETERS" | "DH PARAMETERS" => return Ok(()),
            "ENCRYPTED PRIVATE KEY" => {
                self.has_encrypted_key = true;
                return Ok(());
            }
            other => other,
        };
        // Accept escaped line breaks, as in text copied from a JSON string.
        let body = body.replace("\\r", "").replace("\\n", "\n");
        let (headers, data): (Vec<&str>, Vec<&str>) =
            body.split(['\n', '\r']).partition(|line| line.contains(':'));
        if headers.iter().any(|header| header.contains("ENCRYPTED")) {
            self.has_encrypted_key = true;
            return Ok(());
        }
        let data: String = data.concat().split(char::is_whitespace).collect();
        let section = format!("{BEGIN}{kind}-----\n{data}\n-----END {kind}-----\n");
        match <(SectionKind, Vec<u8>)>::from_pem_slice(section.as_bytes()) {
            Ok((SectionKind::Certificate, der)) => self.certificates.push(der.into()),
            Ok((SectionKind::Crl, der)) => self.crls.push(der.into()),
            Ok((SectionKind::Csr, der)) => self.requests.push(der.into()),
            Ok((SectionKind::PublicKey, _)) => {}
            Ok((kind, der)) => {
                self.keys.push(PrivateKeyDer::from_pem(kind, der).ok_or_else(unsupported)?)
            }
            Err(pem::Error::NoItemsFound) => return Err(unsupported()),
            Err(error) => return Err(PemDefect::Body(label.to_owned(), error)),
        }
        Ok(())
    }
}

fn conversion_hint(label: &str) -> &'static str {
    match label {
        "TRUSTED CERTIFICATE" => ": write it with `openssl x509 -in FILE`",
        "PKCS7" | "CMS" => ": take the certificates out with `openssl pkcs7 -print_certs -in FILE`",
        "OPENSSH PRIVATE KEY" => ", a key of ssh: write it with `ssh-keygen -p -m PKCS8 -f FILE`",
        _ => "",
    }
}

/// Fails if text outside a block contains a damaged BEGIN or END line. Any other text is allowed.
fn reject_damaged_delimiters(text: &str) -> Result<(), PemDefect> {
    let remains = |line: &&str| {
        let (line, dashes) = (line.trim().to_uppercase(), ['-', '–', '—', '−']);
        let words = line.trim_matches(dashes);
        words.len() < line.len()
            && (words.contains("BEGIN ") || words.contains("END "))
            && LABELS.iter().any(|label| words.ends_with(label))
    };
    match text.split(['\n', '\r']).find(remains) {
        Some(line) => Err(PemDefect::Delimiter(line.trim().chars().take(80).collect())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::IdentityClass;
    use crate::pki::Authority;
    use crate::testkit::{CLUSTER, DOMAIN, id, one_hour_validity};

    fn two_crls() -> [String; 2] {
        [(); 2].map(|()| {
            let authority = Authority::new(DOMAIN, CLUSTER).unwrap();
            authority.revoke(&[vec![7]], one_hour_validity()).unwrap()
        })
    }

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn all_crls_are_read_despite_encoding_and_layout() {
        let [a, b] = two_crls();
        let (joined, windows) =
            (format!("{}{b}", a.trim_end()), |text: &str| text.replace('\n', "\r\n"));
        let json = |text: &str| format!("{:?}", text);
        let forms: [(&str, Vec<u8>); 12] = [
            ("as made", format!("{a}{b}").into()),
            ("joined without a newline", joined.clone().into()),
            ("byte-order marks before each", format!("\u{feff}{a}\u{feff}{b}").into()),
            ("lines of Windows", windows(&joined).into()),
            ("lines that end in a return", joined.replace('\n', "\r").into()),
            (
                "text between",
                format!("List of A\n{a}-- \nthe list of B: {b} end of lists\n").into(),
            ),
            ("indented", format!("{a}{b}").replace('\n', "  \n\t ").into()),
            ("UTF-16", utf16(&format!("\u{feff}{a}{b}"), u16::to_le_bytes)),
            ("UTF-16, the other way", utf16(&format!("\u{feff}{a}{b}"), u16::to_be_bytes)),
            (
                "a comment in a code page",
                [b"friendlyName: M\xFCller\n", joined.as_bytes()].concat(),
            ),
            ("out of JSON", format!("{}{}", json(&a), json(&b)).into()),
            ("a bag's attributes", format!("Bag Attributes\n  x: 01\n{a}Key: <none>\n{b}").into()),
        ];
        let parse = |list: &String| CertificateRevocationListDer::from_pem_slice(list.as_bytes());
        let expected = [&a, &b].map(|list| parse(list).unwrap());
        for (form, file) in forms {
            let read = PemBlocks::parse(&file).unwrap_or_else(|why| panic!("{form}: {why}"));
            assert_eq!(read.crls, expected, "{form}");
        }
    }

    #[test]
    fn malformed_block_rejects_the_file_with_a_reason() {
        let [a, b] = two_crls();
        let cut = &b[..b.len() / 2];
        for (file, why) in [
            (format!("{a}{cut}"), "last line of a block X509 CRL"),
            (format!("{cut}{a}"), "does not end before the next"),
            (format!("{a}{}", b.replace("-----BEGIN", "----BEGIN")), "should begin or end a block"),
            (format!("{a}{}", b.replace("-----BEGIN", "—–BEGIN")), "should begin or end a block"),
            (format!("{a}{}", b.replace("-----BEGIN X509 CRL-----\n", "")), "should begin or end"),
            (format!("{a}{}", b.replace("CRL-----\n", "CRL-----\n*")), "is damaged"),
            (format!("{a}{}", b.replace("X509 CRL", "DELTA CRL")), "DELTA CRL, which is not"),
            (a.replace("X509 CRL", "TRUSTED CERTIFICATE"), "openssl x509"),
        ] {
            let refused = PemBlocks::parse(file.as_bytes()).expect_err(why).to_string();
            assert!(refused.contains(why), "{refused}");
        }
        let binary = CertificateRevocationListDer::from_pem_slice(a.as_bytes()).unwrap();
        assert!(PemBlocks::parse(&binary).unwrap_err().to_string().contains("it is binary"));
    }

    #[test]
    fn joined_files_of_different_encodings_are_rejected() {
        let [a, b] = two_crls();
        let [le, be] =
            [u16::to_le_bytes, u16::to_be_bytes].map(|it| utf16(&format!("\u{feff}{a}"), it));
        let (ascii, shifted) = (b.clone().into_bytes(), format!("\n{b}").into_bytes());
        for parts in [[&ascii, &le], [&le, &ascii], [&be, &shifted], [&le, &be], [&be, &le]] {
            let refused = PemBlocks::parse(&parts.map(Vec::as_slice).concat()).unwrap_err();
            assert!(refused.to_string().contains("as UTF-8"), "{refused}");
        }
    }

    #[test]
    fn key_parameters_are_skipped_and_encrypted_keys_are_detected() {
        let authority = Authority::new(DOMAIN, CLUSTER).unwrap();
        let key =
            authority.issue(&id(IdentityClass::Node, "n1"), one_hour_validity()).unwrap().key_pem;
        let parameters =
            "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n";
        let read = PemBlocks::parse(format!("{parameters}{key}").as_bytes()).unwrap();
        assert_eq!((read.keys.len(), read.has_encrypted_key), (1, false));
        let modern = key.replace("PRIVATE", "ENCRYPTED PRIVATE");
        let headers = "PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,0A\n\n";
        for encrypted in [modern, key.replacen("PRIVATE KEY-----\n", headers, 1)] {
            let read = PemBlocks::parse(encrypted.as_bytes()).unwrap();
            assert_eq!((read.keys.len(), read.has_encrypted_key), (0, true));
        }
    }
}
