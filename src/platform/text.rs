//! Decodes the text files that users supply: UTF-8, or UTF-16 with a byte order mark.

use std::io;
use std::path::Path;

/// The reason why a file is not text. In an error message, its text is printed after the file's name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    #[error("is not valid {encoding} (line {line}): save it as UTF-8")]
    Malformed { encoding: &'static str, line: usize },
    #[error(
        "has a zero byte in line {line}, as UTF-16 without a byte order mark does: save it as UTF-8"
    )]
    ZeroByte { line: usize },
}

impl From<NotText> for io::Error {
    fn from(error: NotText) -> Self {
        Self::new(io::ErrorKind::InvalidData, format!("it {error}"))
    }
}

/// The treatment of bytes that are invalid in the file's encoding.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum InvalidBytes {
    Reject,
    /// For formats such as PEM, whose data is ASCII and whose comments may be in any code page.
    Replace,
}

/// Decodes a file's contents, without their byte order mark.
pub fn decode(bytes: &[u8], invalid: InvalidBytes) -> Result<String, NotText> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let line_of = |c: char| text.find(c).map(|at| text[..at].matches('\n').count() + 1);
    match (line_of('\0'), line_of(char::REPLACEMENT_CHARACTER)) {
        (Some(line), _) => Err(NotText::ZeroByte { line }),
        (_, Some(line)) if is_malformed && invalid == InvalidBytes::Reject => {
            Err(NotText::Malformed { encoding: encoding.name(), line })
        }
        _ => Ok(text.into_owned()),
    }
}

/// Reads and [decodes](decode) a file.
pub fn read(path: impl AsRef<Path>, invalid: InvalidBytes) -> io::Result<String> {
    Ok(decode(&std::fs::read(path)?, invalid)?)
}
