//! The middlewares that labels define.

use super::options::{LabelOptions, Unusable};
use super::{headers, traffic};
use crate::middleware::{AuthServer, Middleware, is_header_name, is_range};
use crate::middleware_options::AuthDialect;
use crate::route::RoutePath;

/// The beginnings of the hashes that the ingress verifies.
const HASHES: [&str; 6] = ["$2a$", "$2b$", "$2y$", "$apr1$", "$1$", "{SHA}"];

/// What the labels of one middleware define.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum MiddlewareDefinition {
    Steps(Vec<Middleware>),
    /// The names of other middlewares.
    Chain(Vec<String>),
}

/// Reads the labels of a middleware.
pub(super) fn read(mut all: LabelOptions) -> Result<MiddlewareDefinition, Unusable> {
    let first = all.values.keys().next().map_or("", String::as_str);
    let kind = first.split('.').next().unwrap_or_default().to_owned();
    let options = &mut LabelOptions {
        prefix: format!("{}{kind}.", all.prefix),
        values: all.below(&format!("{kind}.")),
    };
    let one = |middleware| MiddlewareDefinition::Steps(vec![middleware]);
    let definition = match &*kind {
        "chain" => MiddlewareDefinition::Chain(options.list_of("middlewares", "names", |_| true)?),
        "redirectscheme" => one(redirect_scheme(options)?),
        "redirectregex" => one(redirect_regex(options)?),
        "headers" => MiddlewareDefinition::Steps(headers::read(options)?),
        "compress" => {
            // A middleware without options is written as `compress=true`.
            let is_on = all.parsed("compress", "true or false", super::boolean)? != Some(false);
            MiddlewareDefinition::Steps(Vec::from_iter(traffic::compress(options)?.filter(|_| is_on)))
        }
        "buffering" => {
            all.flag("buffering")?;
            one(traffic::buffering(options)?)
        }
        "ratelimit" => MiddlewareDefinition::Steps(Vec::from_iter(traffic::rate_limit(options)?)),
        "replacepath" => one(Middleware::ReplacePath(options.required("path")?.trim().to_owned())),
        "replacepathregex" => one(Middleware::ReplacePathRegex {
            regex: options.regex("regex")?.trim().to_owned(),
            replacement: options.text("replacement").unwrap_or_default().trim().to_owned(),
        }),
        "stripprefix" => {
            options.flag("forceslash")?;
            one(Middleware::StripPrefix(options.list_of(
                "prefixes",
                "paths",
                RoutePath::is_plain,
            )?))
        }
        "addprefix" => one(Middleware::AddPrefix(
            options.list_of("prefix", "paths", RoutePath::is_plain)?.join(","),
        )),
        "basicauth" => one(basic_auth(options)?),
        "forwardauth" => one(forward_auth(options)?),
        "ipallowlist" | "ipwhitelist" => one(Middleware::AllowList(options.list_of(
            "sourcerange",
            "addresses and ranges such as 10.0.0.0/8",
            is_range,
        )?)),
        _ => return Err(all.wrong(&kind, "names a kind of middleware that is not known")),
    };
    options.finish().and(all.finish()).map(|()| definition)
}

fn redirect_scheme(options: &mut LabelOptions) -> Result<Middleware, Unusable> {
    let is_https = |scheme: &str| ["http", "https"].contains(&scheme).then_some(scheme == "https");
    let https = options.parsed("scheme", "https or http", is_https)?;
    Ok(Middleware::RedirectScheme {
        https: https.ok_or_else(|| options.wrong("scheme", "is missing"))?,
        port: options.port("port")?,
        permanent: options.flag("permanent")?,
    })
}

fn redirect_regex(options: &mut LabelOptions) -> Result<Middleware, Unusable> {
    Ok(Middleware::RedirectRegex {
        regex: options.regex("regex")?,
        replacement: options.required("replacement")?,
        permanent: options.flag("permanent")?,
    })
}

fn basic_auth(options: &mut LabelOptions) -> Result<Middleware, Unusable> {
    if options.text("usersfile").is_some() {
        return Err(options.wrong("usersfile", "is not known; put the lines of the file into `users`"));
    }
    let is_user = |user: &str| {
        let (name, hash) = user.split_once(':').unwrap_or_default();
        !name.is_empty() && HASHES.iter().any(|start| hash.starts_with(start))
    };
    let form = "NAME:HASH from htpasswd; in a Compose file, write each $ as $$";
    Ok(Middleware::BasicAuth {
        users: options.list_of("users", form, is_user)?,
        realm: options.text("realm"),
        remove_header: options.flag("removeheader")?,
        user_header: options.parsed("headerfield", "the name of a header", |name| {
            is_header_name(name).then(|| name.to_owned())
        })?,
    })
}

fn forward_auth(options: &mut LabelOptions) -> Result<Middleware, Unusable> {
    let server = AuthServer::parse(options.required("address")?.trim());
    let server = server.ok_or_else(|| options.wrong("address", "has to be a URL with http or https"))?;
    // The ingress has replaced these headers already, unless they come from a trusted range.
    options.flag("trustforwardheader")?;
    // No answer of the server is buffered, and the ingress has no log of requests that could name the user.
    options.number("maxresponsebodysize")?;
    options.text("headerfield");
    let dialect = match options.flag("preservelocationheader")? {
        true => AuthDialect::TraefikKeepingLocation,
        false => AuthDialect::Traefik,
    };
    let mut names = |key: &str| match options.list(key) {
        names if names.iter().all(|name| is_header_name(name)) => Ok(names),
        _ => Err(options.wrong(key, "has to be a list of headers")),
    };
    Ok(Middleware::ForwardAuth {
        request_headers: names("authrequestheaders")?,
        response_headers: names("authresponseheaders")?,
        server: AuthServer {
            skips_verification: options.flag("tls.insecureskipverify")?,
            dialect,
            ..server
        },
    })
}
