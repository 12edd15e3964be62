//! The middlewares that labels define.

use std::collections::BTreeMap;

use ipnet::IpNet;

use super::options::{LabelOptions, Unusable};
use crate::host::parse_host;
use crate::route::{AuthServer, Middleware, RoutePath};

/// The beginnings of the hashes that the ingress verifies.
const HASHES: [&str; 6] = ["$2a$", "$2b$", "$2y$", "$apr1$", "$1$", "{SHA}"];
/// The options of `headers` whose values are those of a response header.
const VALUE_HEADERS: [(&str, &str); 7] = [
    ("customframeoptionsvalue", "x-frame-options"),
    ("custombrowserxssvalue", "x-xss-protection"),
    ("contentsecuritypolicy", "content-security-policy"),
    ("contentsecuritypolicyreportonly", "content-security-policy-report-only"),
    ("referrerpolicy", "referrer-policy"),
    ("permissionspolicy", "permissions-policy"),
    ("featurepolicy", "feature-policy"),
];
/// The options of `headers` that switch a response header on.
const FLAG_HEADERS: [(&str, &str, &str); 3] = [
    ("framedeny", "x-frame-options", "DENY"),
    ("contenttypenosniff", "x-content-type-options", "nosniff"),
    ("browserxssfilter", "x-xss-protection", "1; mode=block"),
];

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
        "headers" => MiddlewareDefinition::Steps(headers(options)?),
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

fn is_range(text: &str) -> bool {
    let (address, bits) = text.split_once('/').unwrap_or((text, "0"));
    matches!((address.parse(), bits.parse()), (Ok(address), Ok(bits)) if IpNet::new(address, bits).is_ok())
}

fn is_header_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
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
    let regex = options.required("regex")?;
    if regex.len() > 1_024
        || regex_lite::RegexBuilder::new(&regex)
            .size_limit(1 << 16)
            .build()
            .is_err()
    {
        return Err(options.wrong("regex", "is not a regular expression of moderate size"));
    }
    Ok(Middleware::RedirectRegex {
        regex,
        replacement: options.required("replacement")?,
        permanent: options.flag("permanent")?,
    })
}

fn headers(options: &mut LabelOptions) -> Result<Vec<Middleware>, Unusable> {
    let mut response = BTreeMap::new();
    for (option, name, value) in FLAG_HEADERS {
        if options.flag(option)? {
            response.insert(name.to_owned(), value.to_owned());
        }
    }
    for (option, name) in VALUE_HEADERS {
        let value = options.text(option).filter(|value| !value.is_empty());
        response.extend(value.map(|value| (name.to_owned(), value)));
    }
    let seconds: Option<u64> = options.parsed("stsseconds", "a number", |text| text.parse().ok())?;
    let subdomains = if options.flag("stsincludesubdomains")? {
        "; includeSubDomains"
    } else {
        ""
    };
    let preload = if options.flag("stspreload")? { "; preload" } else { "" };
    // The header is always sent. Browsers ignore it without TLS (RFC 6797, section 8.1).
    options.flag("forcestsheader")?;
    if let Some(seconds @ 1..) = seconds {
        let value = format!("max-age={seconds}{subdomains}{preload}");
        response.insert("strict-transport-security".to_owned(), value);
    }
    response.extend(options.below("customresponseheaders."));
    let request = options.below("customrequestheaders.");
    let is_wrong = |(name, value): &(&String, &String)| !is_header_name(name) || value.contains(char::is_control);
    if let Some((name, _)) = request.iter().chain(&response).find(is_wrong) {
        return Err(options.wrong(name, "is not a valid header"));
    }
    let (redirects, is_temporary) = (options.flag("sslredirect")?, options.flag("ssltemporaryredirect")?);
    let redirect = (redirects || is_temporary).then_some(Middleware::RedirectScheme {
        https: true,
        port: None,
        permanent: !is_temporary,
    });
    Ok(redirect
        .into_iter()
        .chain([Middleware::Headers { request, response }])
        .collect())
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
    let server = auth_server(options.required("address")?.trim());
    let server = server.ok_or_else(|| options.wrong("address", "has to be a URL with http or https"))?;
    // The ingress has replaced these headers already, unless they come from a trusted range.
    options.flag("trustforwardheader")?;
    let mut names = |key: &str| match options.list(key) {
        names if names.iter().all(|name| is_header_name(name)) => Ok(names),
        _ => Err(options.wrong(key, "has to be a list of headers")),
    };
    Ok(Middleware::ForwardAuth {
        request_headers: names("authrequestheaders")?,
        response_headers: names("authresponseheaders")?,
        server: AuthServer {
            skips_verification: options.flag("tls.insecureskipverify")?,
            ..server
        },
    })
}

fn auth_server(url: &str) -> Option<AuthServer> {
    let (scheme, rest) = url
        .split_once("://")
        .filter(|_| url.bytes().all(|byte| byte.is_ascii_graphic()))?;
    let https = ["http", "https"].contains(&scheme).then_some(scheme == "https")?;
    let authority = rest.split(['/', '?', '#']).next()?;
    let (host, port) = match authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok().filter(|port| *port > 0)?),
        None => (authority, if https { 443 } else { 80 }),
    };
    let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<core::net::Ipv6Addr>().ok()?.to_string(),
        None => parse_host(host).ok().filter(|host| !host.starts_with('*'))?,
    };
    Some(AuthServer {
        url: url.to_owned(),
        host,
        port,
        https,
        skips_verification: false,
        is_lent: false,
    })
}
