//! What an administrator has declared about all routes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::middleware::AuthServer;

/// The customary names of the entry points for the ports 80 and 443.
const CUSTOMARY_ENTRY_POINTS: [(&str, WebScheme); 5] = [
    ("web", WebScheme::Http),
    ("http", WebScheme::Http),
    ("websecure", WebScheme::Https),
    ("web-secure", WebScheme::Https),
    ("https", WebScheme::Https),
];

/// One of the two ports of the ingress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WebScheme {
    /// The one without TLS.
    Http,
    /// The one with TLS.
    Https,
}

/// What an administrator has declared about all routes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RouteSettings {
    /// Further names of Traefik's entry points, in lower case.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub entry_points: BTreeMap<String, WebScheme>,
    /// The servers outside its namespace that every Ingress may ask for authentication, as `HOST:PORT`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub auth_servers: BTreeSet<String>,
}

/// A declaration cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRouteSettings {
    /// The name of an entry point is malformed.
    #[error("{0:?} is not the name of an entry point: use lower-case letters, digits, hyphens and underscores")]
    EntryPoint(String),
    /// It has a meaning already.
    #[error("the entry point {0:?} always means the other port")]
    Customary(String),
    /// The address of a server is malformed.
    #[error("{0:?} is not a host in lower case with a port, such as sso.example.org:443")]
    AuthServer(String),
}

fn customary(name: &str) -> Option<WebScheme> {
    let found = CUSTOMARY_ENTRY_POINTS.iter().find(|(known, _)| *known == name);
    found.map(|(_, scheme)| *scheme)
}

impl RouteSettings {
    /// No declaration.
    pub const NONE: Self = Self {
        entry_points: BTreeMap::new(),
        auth_servers: BTreeSet::new(),
    };

    /// Returns true if nothing is declared.
    pub fn is_empty(&self) -> bool {
        *self == Self::NONE
    }

    /// Checks the declarations.
    ///
    /// # Errors
    /// [`InvalidRouteSettings`].
    pub fn validate(&self) -> Result<(), InvalidRouteSettings> {
        for (name, scheme) in &self.entry_points {
            let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
            if name.is_empty() || !name.bytes().all(is_allowed) {
                return Err(InvalidRouteSettings::EntryPoint(name.clone()));
            } else if customary(name).is_some_and(|usual| usual != *scheme) {
                return Err(InvalidRouteSettings::Customary(name.clone()));
            }
        }
        let is_valid = |text: &str| AuthServer::parse(&format!("http://{text}")).is_some_and(|it| it.address() == text);
        let invalid = self.auth_servers.iter().find(|text| !is_valid(text));
        invalid.map_or(Ok(()), |text| Err(InvalidRouteSettings::AuthServer(text.clone())))
    }

    /// Returns the schemes of a list of entry points, as `(http, https)`; or else the reason why they are not known.
    pub(crate) fn schemes_of<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Result<(bool, bool), String> {
        names.into_iter().try_fold((false, false), |(http, https), name| {
            let key = name.to_ascii_lowercase();
            match customary(&key).or_else(|| self.entry_points.get(&key).copied()) {
                Some(scheme) => Ok((http || scheme == WebScheme::Http, https || scheme == WebScheme::Https)),
                None => Err(format!(
                    "the entry point {name:.100} is not known: use web or websecure, or if it is as public as those, \
                     declare it with `revoada ingress enable --entry-point {key:.100}=https` (or `=http`)"
                )),
            }
        })
    }
}
