//! Colour: a few words of a table, on a terminal only.

use super::device::OutputDevice;

/// The emphasis of a word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TextStyle {
    /// As it is.
    Plain,
    /// As it should be.
    Good,
    /// To be looked at.
    Warn,
    /// Wrong.
    Bad,
    /// A heading.
    Bold,
    /// Less important.
    Dim,
}

/// `text` in `style`, if the device has colour.
pub fn paint(text: &str, style: TextStyle, device: OutputDevice) -> String {
    let code = match style {
        TextStyle::Plain => return text.to_owned(),
        TextStyle::Good => 32,
        TextStyle::Warn => 33,
        TextStyle::Bad => 31,
        TextStyle::Bold => 1,
        TextStyle::Dim => 2,
    };
    if device.has_colour {
        format!("\x1b[{code}m{text}\x1b[0m")
    } else {
        text.to_owned()
    }
}
