//! The HTTP content codings of text responses.

use flate2::write::GzEncoder;
use std::io::{self, Write};
use std::mem::take;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    Gzip,
    Zstd,
}

impl Compression {
    /// Returns the coding that an `Accept-Encoding` header prefers, or `None` if the text should be sent as it is.
    pub fn negotiate(accepted: &str) -> Option<Self> {
        let weight_of = |name: &str| {
            accepted.split(',').find_map(|entry| {
                let (coding, parameter) = entry.split_once(';').unwrap_or((entry, "q=1"));
                let weight =
                    parameter.trim().strip_prefix(['q', 'Q']).and_then(|it| it.strip_prefix('='));
                let weight = weight.and_then(|it| it.parse::<f32>().ok()).unwrap_or(0.0);
                coding.trim().eq_ignore_ascii_case(name).then_some(weight)
            })
        };
        let weighted = [Self::Gzip, Self::Zstd]
            .map(|it| (it, weight_of(it.as_str()).or_else(|| weight_of("*")).unwrap_or(0.0)));
        // Among equal weights the last wins, which is the faster coding.
        let (best, weight) = weighted.into_iter().max_by(|a, b| a.1.total_cmp(&b.1))?;
        (weight > 0.0 && weight >= weight_of("identity").unwrap_or(0.0)).then_some(best)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
        }
    }

    pub fn compress(self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        self.start()?.finish(bytes)
    }

    /// Starts at the fastest level, because the worker's cores also serve live trades.
    pub(super) fn start(self) -> io::Result<Compressor> {
        Ok(match self {
            Self::Gzip => {
                Compressor::Gzip(Box::new(GzEncoder::new(Vec::new(), flate2::Compression::fast())))
            }
            Self::Zstd => Compressor::Zstd(zstd::Encoder::new(Vec::new(), 1)?),
        })
    }
}

pub(super) enum Compressor {
    Gzip(Box<GzEncoder<Vec<u8>>>),
    Zstd(zstd::Encoder<'static, Vec<u8>>),
}

impl Compressor {
    /// Adds bytes, and returns the output that is ready.
    pub fn compress(&mut self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        match self {
            Self::Gzip(encoder) => encoder.write_all(bytes).map(|()| take(encoder.get_mut())),
            Self::Zstd(encoder) => encoder.write_all(bytes).map(|()| take(encoder.get_mut())),
        }
    }

    /// Adds the last bytes, and returns the remaining output.
    pub fn finish(mut self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut output = self.compress(bytes)?;
        output.extend(match self {
            Self::Gzip(encoder) => encoder.finish()?,
            Self::Zstd(encoder) => encoder.finish()?,
        });
        Ok(output)
    }
}
