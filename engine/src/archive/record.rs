//! The envelope of every small object: a magic string, the format version, a BLAKE3 digest of those and the body, and
//! the body in MessagePack. Later formats must keep the envelope, so that they are not mistaken for corruption.
//!
//! The version has 16 bits. A struct in the body is an array of its fields, so their order is part of the format.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;

use crate::RELEASE;
use crate::archive::damaged;

const MAGIC: &[u8; 8] = b"standin\0";
/// The newest version of the layout of a location. A record has the oldest version whose readers can use it.
pub(super) const FORMAT: u16 = 2;
/// A head with the maximum number of members has less than half of this.
pub(super) const MAX_BYTES: u64 = 1 << 20;

fn digest(format: [u8; 2], body: &[u8]) -> blake3::Hash {
    blake3::Hasher::new().update(MAGIC).update(&format).update(body).finalize()
}

pub(super) fn encode(value: &impl Serialize) -> io::Result<Bytes> {
    encode_in(1, value)
}

pub(super) fn encode_in(format: u16, value: &impl Serialize) -> io::Result<Bytes> {
    let (format, body) = (format.to_be_bytes(), rmp_serde::to_vec(value).map_err(io::Error::other)?);
    Ok([&MAGIC[..], &format, digest(format, &body).as_bytes(), &body].concat().into())
}

pub(super) fn decode<T: DeserializeOwned>(path: &str, bytes: &[u8]) -> io::Result<T> {
    let open = || {
        let (format, rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk::<2>()?;
        let (stored, body) = rest.split_first_chunk::<32>()?;
        (digest(*format, body) == *stored).then_some((u16::from_be_bytes(*format), body))
    };
    let (format, body) = open().ok_or_else(|| damaged(format!("{path} is corrupt")))?;
    if !(1..=FORMAT).contains(&format) {
        let why = format!(
            "{path} has format {format}, but standin {RELEASE} reads up to format {FORMAT}: use a later release"
        );
        return Err(io::Error::new(io::ErrorKind::Unsupported, why));
    }
    crate::msgpack::from_slice(body).map_err(|e| damaged(format!("{path} cannot be read: {e}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_and_every_truncation_is_damage() {
        let bytes = encode(&(7_u8, "seven")).unwrap();
        assert_eq!(decode::<(u8, String)>("a", &bytes).unwrap(), (7, "seven".to_owned()));
        let kind = |bytes: &[u8]| decode::<(u8, String)>("a", bytes).unwrap_err().kind();
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(
                [kind(&flipped), kind(&bytes[..bit / 8])],
                [io::ErrorKind::InvalidData; 2],
                "bit {bit}"
            );
        }
    }

    #[test]
    fn a_later_format_is_not_damage() {
        let format = 3_u16.to_be_bytes();
        let bytes = [&MAGIC[..], &format, digest(format, b"new").as_bytes(), b"new"].concat();
        let error = decode::<()>("head", &bytes).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::Unsupported);
        assert!(error.to_string().contains("head has format 3"), "{error}");
    }
}
