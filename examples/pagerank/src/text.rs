//! A file's bytes as UTF-8, whatever program saved them.

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// Reads one file, piece by piece.
pub struct Text {
    encoding: &'static Encoding,
    decoder: Decoder,
}

impl Text {
    /// Tells by a file's first bytes how it was saved. `told` is for files that do not say it themselves.
    pub fn beginning_with(head: &[u8], told: Option<&'static Encoding>) -> Self {
        let marked = Encoding::for_bom(head).map(|(encoding, _)| encoding);
        let encoding = marked.or(told).or_else(|| unmarked_utf16(head)).unwrap_or(UTF_8);
        Self { encoding, decoder: encoding.new_decoder_with_bom_removal() }
    }

    /// Appends the next piece to `text`: all of it, or what comes before the first byte that has no meaning.
    ///
    /// # Errors
    /// What to do about that byte.
    pub fn decode(&mut self, mut piece: &[u8], is_last: bool, text: &mut Vec<u8>) -> Result<(), String> {
        loop {
            let begin = text.len();
            let most = self.decoder.max_utf8_buffer_length_without_replacement(piece.len());
            text.resize(begin + most.unwrap_or(piece.len()), 0);
            let (result, read, written) =
                self.decoder.decode_to_utf8_without_replacement(piece, &mut text[begin..], is_last);
            text.truncate(begin + written);
            piece = &piece[read..];
            match result {
                DecoderResult::InputEmpty => return Ok(()),
                DecoderResult::OutputFull => {}
                DecoderResult::Malformed(..) if self.encoding == UTF_8 => {
                    return Err(
                        "is not UTF-8: save the file as UTF-8, or specify its code page, such as `--encoding \
                                windows-1252`"
                            .to_owned(),
                    );
                }
                DecoderResult::Malformed(..) => return Err(format!("is not {}", self.encoding.name())),
            }
        }
    }
}

/// Two letters of ASCII in UTF-16.
fn unmarked_utf16(head: &[u8]) -> Option<&'static Encoding> {
    match head {
        [1..=u8::MAX, 0, 1..=u8::MAX, 0, ..] => Some(UTF_16LE),
        [0, 1..=u8::MAX, 0, 1..=u8::MAX, ..] => Some(UTF_16BE),
        _ => None,
    }
}
