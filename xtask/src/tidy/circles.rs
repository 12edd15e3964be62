//! Finds top-level modules of a crate that import each other, directly or through others.
//!
//! A reader can understand a module of a circle only together with all others. Items that the crate's root defines and the
//! imports of tests do not count. Rejected: checking nested modules too, which often share one type on purpose.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::TidyFinding;
use crate::source::{self, SourceFile};

/// The folders of the crates that may have circles.
const EXEMPT: [&str; 5] = [
    // A block is hashed and signed in its canonical encoding, which names the fields of the block.
    "crates/base/attest/src/",
    // Its parts are the methods of one `EtcdFace`.
    "crates/etcd/etcd-server/src/",
    // Its parts share one `WorkState`.
    "crates/jobs/scheduler/src/",
    // Its parts share one `SimCluster`.
    "crates/cluster/sim/src/",
    // The task `test` runs the task `docs`, which uses its helpers.
    "xtask/src/",
];

/// The imports that may close a circle: the crate's folder, the importing module, the imported module.
const EXEMPT_IMPORTS: [(&str, &str, &str); 4] = [
    // The trait `Runtime` names the wire, and the transport is generic over `Runtime`.
    ("crates/cluster/mesh/src/", "runtime", "transport"),
    // `addresses` reads `NodeFacts` and `Hello`, which both contain a `SignedAddress`.
    ("crates/cluster/mesh/src/", "addresses", "membership"),
    ("crates/cluster/mesh/src/", "addresses", "transport"),
    // In the released API, `access::CallerBackends` has an `audit::AuditTrail`, which takes an `access::AccessControl`.
    ("crates/cluster/store/src/", "access", "audit"),
];

/// For each top-level module, the others that it imports.
type ModuleImports = BTreeMap<String, BTreeSet<String>>;

/// Reports one circle of each library or program that has any and is not exempt.
pub fn check(files: &[&SourceFile]) -> Vec<TidyFinding> {
    let mut folders: BTreeSet<&str> = files.iter().filter_map(|file| root_folder(&file.path)).collect();
    folders.retain(|folder| !EXEMPT.contains(folder));
    let finding = |folder: &str| {
        let circle = shortest_circle(&imports(files, folder))?.join(" → ");
        let what = format!("these modules import each other: {circle}. Move what they share into a module of its own");
        Some(TidyFinding::of(folder, what))
    };
    folders.into_iter().filter_map(finding).collect()
}

/// Returns the folder of a file that is the root of a library or a program, with its last slash.
fn root_folder(path: &str) -> Option<&str> {
    let folder = path.strip_suffix("lib.rs").or_else(|| path.strip_suffix("main.rs"));
    folder.filter(|folder| folder.ends_with('/'))
}

fn imports(files: &[&SourceFile], folder: &str) -> ModuleImports {
    let (mut imports, mut reexports) = (ModuleImports::new(), BTreeMap::new());
    for file in files {
        let Some(path) = file.path.strip_prefix(folder).and_then(|path| path.strip_suffix(".rs")) else {
            continue;
        };
        let parts: Vec<&str> = path.trim_end_matches("/mod").split('/').collect();
        let code = source::code(&file.text);
        let code = code.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let is_root = matches!(path, "lib" | "main");
        if is_root {
            reexports = modules_of_names(code);
        }
        if is_root || path.starts_with("bin/") || path.ends_with("pinned") {
            continue;
        }
        let roots = ["crate::".to_owned(), "super::".repeat(parts.len())];
        let paths = roots.iter().flat_map(|root| code.split(root).skip(1));
        imports
            .entry(parts[0].to_owned())
            .or_default()
            .extend(paths.flat_map(first_names));
    }
    let module_of = |name: &String| match imports.contains_key(name) {
        true => Some(name.clone()),
        false => reexports.get(name).cloned(),
    };
    let resolved = imports.iter().map(|(module, names)| {
        let others = names.iter().filter_map(module_of).filter(|other| other != module);
        let others = others.filter(|other| !EXEMPT_IMPORTS.contains(&(folder, module.as_str(), other.as_str())));
        (module.clone(), others.collect())
    });
    resolved.collect()
}

/// Returns the module of each name that the crate's root imports, and that modules can import from there.
fn modules_of_names(root: &str) -> BTreeMap<String, String> {
    let mut modules = BTreeMap::new();
    for statement in root.split(';') {
        let words = statement.split(|c| !source::is_word(c)).filter(|word| !word.is_empty());
        let mut path = words
            .skip_while(|word| *word != "use")
            .filter(|word| !["use", "crate", "self"].contains(word));
        if let Some(module) = path.next() {
            modules.extend(path.map(|name| (name.to_owned(), module.to_owned())));
        }
    }
    modules
}

/// Returns the first name of the path at the beginning of `code`, or of each path of a group in braces.
fn first_names(code: &str) -> Vec<String> {
    let name = |code: &str| code.trim_start().chars().take_while(|c| source::is_word(*c)).collect();
    if !code.starts_with('{') {
        return vec![name(code)];
    }
    let (mut names, mut depth) = (Vec::new(), 0);
    for (at, c) in code.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 1 => break,
            '}' => depth -= 1,
            _ => {}
        }
        if depth == 1 && matches!(c, '{' | ',') {
            names.push(name(&code[at + 1..]));
        }
    }
    names
}

/// Returns the modules of the shortest circle, with the first one again at the end.
fn shortest_circle(imports: &ModuleImports) -> Option<Vec<&str>> {
    let circles = imports.keys().filter_map(|start| circle_through(imports, start));
    circles.min_by_key(Vec::len)
}

fn circle_through<'a>(imports: &'a ModuleImports, start: &'a str) -> Option<Vec<&'a str>> {
    let (mut ways, mut seen) = (VecDeque::from([vec![start]]), BTreeSet::new());
    while let Some(way) = ways.pop_front() {
        for next in imports.get(*way.last()?).into_iter().flatten() {
            let longer = [&way[..], &[next.as_str()]].concat();
            if next == start {
                return Some(longer);
            }
            if seen.insert(next) {
                ways.push_back(longer);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(name: &str, texts: &[(&str, &str)]) -> Vec<String> {
        let source = |(path, text): &(&str, &str)| SourceFile {
            path: format!("crates/{name}/src/{path}"),
            text: (*text).to_owned(),
        };
        let files: Vec<SourceFile> = texts.iter().map(source).collect();
        let findings = check(&files.iter().collect::<Vec<_>>());
        findings.into_iter().map(|finding| finding.what).collect()
    }

    #[test]
    fn a_circle_is_found_through_every_form_of_import() {
        let found = findings(
            "base/new",
            &[
                ("a.rs", "use crate::{x::{y, z}, b};"),
                ("b/mod.rs", "use super::c::Thing;"),
                ("c/inner.rs", "fn f() { super::super::d::g() }"),
                ("d.rs", "use crate::Exported;"),
                ("lib.rs", "mod a;\npub(crate) use a::inner::{Other, Exported};"),
            ],
        );
        assert!(found[0].contains(": a → b → c → d → a."), "{found:?}");
    }

    #[test]
    fn only_an_exempt_crate_may_have_a_circle() {
        let texts = [("a.rs", "use crate::b;"), ("b.rs", "use crate::a;"), ("lib.rs", "")];
        assert_eq!(findings("base/new", &texts).len(), 1);
        assert_eq!(findings("cluster/sim", &texts), [""; 0]);
    }

    #[test]
    fn an_exempt_import_hides_no_other_circle() {
        let known = [
            ("access.rs", "use crate::audit;"),
            ("audit.rs", "use crate::access;"),
            ("lib.rs", ""),
        ];
        assert_eq!(findings("cluster/store", &known), [""; 0]);
        assert_eq!(findings("cluster/mesh", &known).len(), 1);
        let other = [("a.rs", "use crate::b;"), ("b.rs", "use crate::a;"), ("lib.rs", "")];
        assert_eq!(findings("cluster/store", &other).len(), 1);
    }

    #[test]
    fn a_program_is_checked_apart_from_its_library() {
        let texts = [
            ("bin/tool/a.rs", "use crate::b;"),
            ("bin/tool/b.rs", "use crate::Imported;"),
            ("bin/tool/main.rs", "use a::Imported;"),
            ("lib.rs", ""),
        ];
        let found = findings("base/new", &texts);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].contains(": a → b → a."), "{found:?}");
    }

    #[test]
    fn comments_tests_and_nested_modules_make_no_circle() {
        let found = findings(
            "base/new",
            &[
                ("a.rs", "use crate::b;"),
                (
                    "b.rs",
                    "/// See [`crate::a`].\nuse crate::{c::{x, a}};\n#[cfg(test)]\nmod tests { use crate::a; }",
                ),
                ("b/inner.rs", "use super::a;\nuse crate::b::Thing;"),
                ("lib.rs", ""),
            ],
        );
        assert_eq!(found, [""; 0]);
    }
}
