//! Makes untrusted text safe to display.

use std::any::Any;
use std::borrow::Cow;

use crate::limits::MAX_PANIC_TEXT_BYTES;

/// Escapes the characters that end a line, control a terminal or change the direction of writing.
///
/// Backslashes are kept, so escaping a text again does not change it.
pub fn escape(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if needs_escape(c) { escaped.extend(c.escape_default()) } else { escaped.push(c) }
    }
    Cow::Owned(escaped)
}

pub fn needs_escape(c: char) -> bool {
    let is_bidi =
        matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    c.is_control() || is_bidi || matches!(c, '\u{2028}' | '\u{2029}')
}

/// Omits the middle of a text of more than `limit` bytes. The cause of an error is often in its last line.
pub fn abridge(text: &str, limit: usize) -> String {
    const GAP: &str = " [...] ";
    if text.len() <= limit {
        return text.to_owned();
    }
    let half = limit.saturating_sub(GAP.len()) / 2;
    let (start, _) = text.split_at(text.floor_char_boundary(half));
    let (_, end) = text.split_at(text.ceil_char_boundary(text.len() - half));
    [start, GAP, end].concat()
}

pub fn whole_panic_text(panic: &(dyn Any + Send)) -> &str {
    match (panic.downcast_ref::<&'static str>(), panic.downcast_ref::<String>()) {
        (Some(text), _) => text,
        (_, Some(text)) => text.as_str(),
        _ => "a panic without a message",
    }
}

/// A panic's text, cut to its bound.
pub fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = whole_panic_text(panic);
    let end = text.floor_char_boundary(MAX_PANIC_TEXT_BYTES);
    text.get(..end).unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaping_keeps_ordinary_text_and_is_idempotent() {
        let escaped = escape("ä \"\\\x1b[2J\r\n\u{9b}\u{202e}\u{2028}");
        assert_eq!(escaped, r#"ä "\\u{1b}[2J\r\n\u{9b}\u{202e}\u{2028}"#);
        assert_eq!(escape(&escaped), escaped);
    }
}
