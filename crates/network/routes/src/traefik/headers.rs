//! The middleware `headers`, which also has the options for CORS.

use std::collections::BTreeMap;

use super::options::{LabelOptions, Unusable};
use crate::middleware::{Middleware, is_header_name};
use crate::middleware_options::Cors;
use crate::pattern::compile_regex;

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

pub(super) fn read(options: &mut LabelOptions) -> Result<Vec<Middleware>, Unusable> {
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
    // The ingress itself knows the scheme and the host of a request, also behind a trusted proxy.
    drop((options.below("sslproxyheaders."), options.text("hostsproxyheaders")));
    options.parsed("isdevelopment", "false", |text| {
        super::boolean(text).filter(|is_on| !is_on)
    })?;
    Ok(cors(options)?
        .into_iter()
        .chain(redirect)
        .chain([Middleware::Headers { request, response }])
        .collect())
}

fn cors(options: &mut LabelOptions) -> Result<Option<Middleware>, Unusable> {
    let mut list = |key: &str| match options.list(key) {
        items if items.iter().any(|item| item.contains(char::is_control)) => {
            Err(options.wrong(key, "is not a valid header"))
        }
        items => Ok(items),
    };
    let mut cors = Cors {
        origins: [list("accesscontrolalloworiginlist")?, list("accesscontrolalloworigin")?].concat(),
        origin_regexes: list("accesscontrolalloworiginlistregex")?,
        methods: list("accesscontrolallowmethods")?.join(","),
        headers: list("accesscontrolallowheaders")?.join(","),
        exposed_headers: list("accesscontrolexposeheaders")?.join(","),
        credentials: options.flag("accesscontrolallowcredentials")?,
        varies: options.flag("addvaryheader")?,
        ..Cors::default()
    };
    if cors.origin_regexes.iter().any(|regex| compile_regex(regex).is_none()) {
        let problem = "has to be a list of regular expressions of moderate size";
        return Err(options.wrong("accesscontrolalloworiginlistregex", problem));
    }
    let max_age: Option<i64> = options.parsed("accesscontrolmaxage", "a number", |text| text.parse().ok())?;
    let is_used = cors != Cors::default() || max_age.is_some_and(|seconds| seconds != 0);
    cors.max_age = max_age.unwrap_or_default().to_string();
    Ok(is_used.then_some(Middleware::Cors(cors)))
}
