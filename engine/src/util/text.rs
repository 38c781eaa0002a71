//! Reads text files in any common encoding, and makes untrusted text safe to display.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

pub(crate) use standin_core::util::text::{abridge, escape, panic_text, whole_panic_text};

/// Reads a file of at most so many bytes.
pub(crate) fn read_file(path: &Path, most: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    if file.metadata()?.is_dir() {
        return Err(io::Error::new(ErrorKind::IsADirectory, "it is a directory, not a file"));
    }
    let mut bytes = vec![];
    file.take(most.saturating_add(1)).read_to_end(&mut bytes)?;
    // A part of it could pass for the whole.
    if u64::try_from(bytes.len()).is_ok_and(|length| length <= most) {
        Ok(bytes)
    } else {
        Err(io::Error::new(
            ErrorKind::FileTooLarge,
            format!("it is larger than {most} bytes: check that it is the right file"),
        ))
    }
}

/// A text as editors and shells save it: UTF-8 or UTF-16, with or without a mark of that, with any line ends.
///
/// # Errors
/// The text says what else it is.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, String> {
    let utf16 = |bytes: &[u8], read: fn([u8; 2]) -> u16| {
        let units = bytes.chunks(2).map(|pair| read([pair[0], pair.get(1).copied().unwrap_or_default()]));
        char::decode_utf16(units)
            .collect::<Result<String, _>>()
            .map_err(|_| "it is neither UTF-8 nor UTF-16: save it as UTF-8".to_owned())
    };
    let utf8 = |bytes: &[u8]| {
        let text = String::from_utf8(bytes.to_vec());
        text.map_err(|e| format!("it is not valid UTF-8: save it as UTF-8 ({})", e.utf8_error()))
    };
    let text = match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        // Without a mark the first character tells: it is one of ASCII.
        [1..=127, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=127, ..] => utf16(bytes, u16::from_be_bytes),
        bytes => utf8(bytes),
    }?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// A text in each way in which editors and shells save it.
#[cfg(test)]
pub(crate) fn as_saved(text: &str) -> Vec<Vec<u8>> {
    let utf16 = |text: &str, write: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(write).collect();
    let marked = |text: &str| format!("\u{feff}{text}");
    let (unix, old) = (text.to_owned(), text.replace('\n', "\r"));
    let windows = text.replace('\n', "\r\n");
    vec![
        marked(&unix).into_bytes(),
        marked(&windows).into_bytes(),
        utf16(&marked(&windows), u16::to_le_bytes),
        utf16(&marked(&windows), u16::to_be_bytes),
        utf16(&unix, u16::to_le_bytes),
        utf16(&unix, u16::to_be_bytes),
        unix.into_bytes(),
        windows.into_bytes(),
        old.into_bytes(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        let text = "# Grüße\npeers = 3\n";
        for bytes in as_saved(text) {
            assert_eq!(decode(&bytes).unwrap(), text, "{bytes:?}");
        }
        assert_eq!(decode(b"").unwrap(), "");
        for other in [&b"\xff\xfe\x00\xd8"[..], b"M\xfcller"] {
            assert!(decode(other).unwrap_err().contains("save it as"), "{other:?}");
        }
    }

    #[test]
    fn a_file_is_read_whole_or_not_at_all() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        std::fs::write(&path, "12345").unwrap();
        assert_eq!(read_file(&path, 5).unwrap(), b"12345");
        assert!(read_file(&path, 4).unwrap_err().to_string().contains("larger than 4 bytes"));
        assert!(read_file(dir.path(), 4).unwrap_err().to_string().contains("directory"));
    }
}
