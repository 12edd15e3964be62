//! Names of units: their kinds, and their encoding in D-Bus paths.

/// Prefix of the object paths of units.
const UNIT_PATH: &str = "/org/freedesktop/systemd1/unit/";

/// Maximum length of a unit's name, in bytes (`UNIT_NAME_MAX` of systemd, without its terminating zero).
pub const UNIT_NAME_BYTES_MAX: usize = 255;

/// Kinds of units that have a file, each with its suffix. The kind is also the name of the section and of the D-Bus
/// interface.
pub const KINDS: [(&str, &str); 9] = [
    ("Automount", "automount"),
    ("Mount", "mount"),
    ("Path", "path"),
    ("Service", "service"),
    ("Slice", "slice"),
    ("Socket", "socket"),
    ("Swap", "swap"),
    ("Target", "target"),
    ("Timer", "timer"),
];

/// Returns the kind of a unit from its name; none for scopes and devices, which have no unit files.
pub fn kind_of(unit: &str) -> Option<&'static str> {
    let (_, suffix) = unit.rsplit_once('.')?;
    KINDS.iter().find(|(_, one)| *one == suffix).map(|(kind, _)| *kind)
}

/// Returns the suffix of a kind, without its dot.
pub fn suffix_of(kind: &str) -> Option<&'static str> {
    KINDS.iter().find(|(one, _)| *one == kind).map(|(_, suffix)| *suffix)
}

/// Returns true if systemd accepts `name`, including its suffix, for a unit or a template.
pub fn is_unit_name(name: &str) -> bool {
    let Some((stem, _)) = name.rsplit_once('.') else {
        return false;
    };
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b":-_.\\@".contains(&byte);
    name.len() <= UNIT_NAME_BYTES_MAX && !stem.is_empty() && !stem.starts_with('@') && stem.bytes().all(allowed)
}

/// Returns true for a template: a unit file for instances with a name behind the `@`.
pub fn is_template(unit: &str) -> bool {
    unit.rsplit_once('.').is_some_and(|(stem, _)| stem.ends_with('@'))
}

/// Returns the template of an instance: `a@.service` for `a@1.service`.
pub fn template_of(unit: &str) -> Option<String> {
    let (stem, suffix) = unit.rsplit_once('.')?;
    let (name, instance) = stem.split_once('@')?;
    (!instance.is_empty()).then(|| format!("{name}@.{suffix}"))
}

/// Returns the object path of a unit. All bytes except letters and digits, and a leading digit, are encoded as `_` and
/// two hex digits (`bus_label_escape` of systemd).
pub fn object_path(unit: &str) -> String {
    let mut path = String::with_capacity(UNIT_PATH.len() + unit.len() + 16);
    path.push_str(UNIT_PATH);
    for (index, byte) in unit.bytes().enumerate() {
        if byte.is_ascii_alphabetic() || (index > 0 && byte.is_ascii_digit()) {
            path.push(char::from(byte));
        } else {
            path.push_str(&format!("_{byte:02x}"));
        }
    }
    path
}

/// Returns the unit of an object path; none for other objects.
pub fn unit_at(path: &str) -> Option<String> {
    let mut rest = path.strip_prefix(UNIT_PATH)?.bytes();
    let mut unit = Vec::with_capacity(rest.len());
    while let Some(byte) = rest.next() {
        unit.push(if byte == b'_' {
            let digits = [rest.next()?, rest.next()?];
            u8::from_str_radix(std::str::from_utf8(&digits).ok()?, 16).ok()?
        } else {
            byte
        });
    }
    String::from_utf8(unit).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn objects_are_named_as_systemd_names_them() {
        assert_eq!(
            object_path("dev-sda1.mount"),
            "/org/freedesktop/systemd1/unit/dev_2dsda1_2emount"
        );
        assert_eq!(
            object_path("1-a@b.service"),
            "/org/freedesktop/systemd1/unit/_31_2da_40b_2eservice"
        );
        assert_eq!(unit_at("/org/freedesktop/systemd1/job/7"), None);
    }

    #[test]
    fn a_kind_is_told_by_the_suffix() {
        assert_eq!(kind_of("a.b.service"), Some("Service"));
        assert_eq!(kind_of("a.scope"), None);
        assert_eq!(kind_of("service"), None);
        assert!(is_unit_name("a@.service") && is_template("a@.service"));
        assert_eq!(template_of("a@b.c@d.service").as_deref(), Some("a@.service"));
        assert!(template_of("a@.service").is_none() && template_of("a.service").is_none());
        assert!(!is_unit_name(".service") && !is_unit_name("a b.service") && !is_unit_name("../a.service"));
    }

    proptest! {
        #[test]
        fn every_name_is_found_again_from_its_object(name in "[!-~]{1,60}") {
            prop_assert_eq!(unit_at(&object_path(&name)), Some(name));
        }
    }
}
