//! Times in UTC, in the layouts of Go's `time.Format` (`go doc time.Layout`).
//!
//! A layout shows how the reference time, `Mon Jan 2 15:04:05 MST 2006`, would look. At each position the longest element
//! counts, and other text is copied. Rejected: replacing one element after the other, which takes printed digits for elements.

use jiff::Timestamp;

/// The elements other than fractions of a second, each with its format for `strftime`.
const ELEMENTS: &[(&str, &str)] = &[
    ("2006", "%Y"),
    ("_2006", "_%Y"),
    ("06", "%y"),
    ("January", "%B"),
    ("Jan", "%b"),
    ("01", "%m"),
    ("1", "%-m"),
    ("Monday", "%A"),
    ("Mon", "%a"),
    ("02", "%d"),
    ("_2", "%e"),
    ("2", "%-d"),
    ("002", "%j"),
    ("__2", "%_j"),
    ("15", "%H"),
    ("03", "%I"),
    ("3", "%-I"),
    ("04", "%M"),
    ("4", "%-M"),
    ("05", "%S"),
    ("5", "%-S"),
    ("PM", "%p"),
    ("pm", "%P"),
    ("MST", "UTC"),
    ("-07", "+00"),
    ("-0700", "+0000"),
    ("-07:00", "+00:00"),
    ("-070000", "+000000"),
    ("-07:00:00", "+00:00:00"),
    ("Z07", "Z"),
    ("Z0700", "Z"),
    ("Z07:00", "Z"),
    ("Z070000", "Z"),
    ("Z07:00:00", "Z"),
];

/// Formats a time, given in nanoseconds since 1970.
pub fn format_utc(time_ns: u64, layout: &str) -> Result<String, String> {
    let time = Timestamp::from_nanosecond(i128::from(time_ns)).map_err(|error| error.to_string())?;
    let (mut text, mut rest) = (String::new(), layout);
    while let Some(first) = rest.chars().next() {
        if let Some((printed, after)) = element(time, rest).or_else(|| fraction(time, rest)) {
            text.push_str(&printed);
            rest = after;
        } else {
            text.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    Ok(text)
}

/// Formats the element at the start of a layout, and returns it with the rest of the layout.
fn element(time: Timestamp, layout: &str) -> Option<(String, &str)> {
    let candidates = ELEMENTS.iter().filter(|(name, _)| layout.starts_with(*name));
    let &(name, format) = candidates.max_by_key(|(name, _)| name.len())?;
    let rest = &layout[name.len()..];
    // "Janet" and "Month" are plain words.
    let is_word = matches!(name, "Jan" | "Mon") && rest.starts_with(|next: char| next.is_ascii_lowercase());
    (!is_word).then(|| (time.strftime(format).to_string(), rest))
}

/// Does the same for a fraction of a second: a point or a comma, and then only zeros, or only nines to omit trailing zeros.
fn fraction(time: Timestamp, layout: &str) -> Option<(String, &str)> {
    let after = layout.strip_prefix(['.', ','])?;
    let (places, rest) = after.split_at(after.bytes().take_while(u8::is_ascii_digit).count());
    let is_all = |digit: u8| !places.is_empty() && places.bytes().all(|place| place == digit);
    let mut printed = format!("{}{:09}", &layout[..1], time.subsec_nanosecond());
    printed.truncate(1 + places.len());
    if is_all(b'9') {
        return Some((printed.trim_end_matches(['0', '.', ',']).to_owned(), rest));
    }
    is_all(b'0').then_some((printed, rest))
}
