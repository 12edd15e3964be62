//! The middlewares that shape traffic: `compress`, `buffering` and `ratelimit`.

use revoada_core::go_syntax::{SECOND_NS, parse_duration_ns};

use super::options::{LabelOptions, Unusable};
use crate::middleware::{Middleware, is_header_name};
use crate::middleware_options::{BodyLimits, Compression, RateLimit, RateSource};

/// Returns none if its encodings leave out gzip, which is the only one of the ingress.
pub(super) fn compress(options: &mut LabelOptions) -> Result<Option<Middleware>, Unusable> {
    let mut types = |key: &str| {
        let essence = |written: &String| {
            written
                .split(';')
                .next()
                .unwrap_or_default()
                .trim()
                .to_ascii_lowercase()
        };
        Vec::from_iter(options.list(key).iter().map(essence))
    };
    let compression = Compression {
        included_types: types("includedcontenttypes"),
        excluded_types: types("excludedcontenttypes"),
        bytes_min: options.number("minresponsebodybytes")?.unwrap_or(1_024),
        is_default: options
            .text("defaultencoding")
            .is_some_and(|name| name.trim() == "gzip"),
    };
    let encodings = options.list("encodings");
    let has_gzip = encodings.is_empty() || encodings.iter().any(|name| name == "gzip");
    Ok(has_gzip.then_some(Middleware::Compress(compression)))
}

pub(super) fn buffering(options: &mut LabelOptions) -> Result<Middleware, Unusable> {
    // The ingress writes no body to a disk, and has its own rules for repeating a request.
    options.number("memrequestbodybytes")?;
    options.number("memresponsebodybytes")?;
    options.flag("disableresponsebuffer")?;
    options.text("retryexpression");
    Ok(Middleware::BodyLimits(BodyLimits {
        request_bytes_max: options.number("maxrequestbodybytes")?,
        response_bytes_max: options.number("maxresponsebodybytes")?,
        buffers_requests: !options.flag("disablerequestbuffer")?,
    }))
}

/// Returns none without an average, which means no limit.
pub(super) fn rate_limit(options: &mut LabelOptions) -> Result<Option<Middleware>, Unusable> {
    let period_ns = options.parsed("period", "a duration such as 1m", |text| match text.parse::<u64>() {
        Ok(seconds) => seconds.checked_mul(SECOND_NS),
        Err(_) => parse_duration_ns(text),
    })?;
    let period_ns = period_ns.filter(|period_ns| *period_ns > 0).unwrap_or(SECOND_NS);
    let (average, burst) = (options.number("average")?, options.number("burst")?.unwrap_or(1));
    // These find the client behind a load balancer, which the ingress does by its trusted ranges.
    options.number("sourcecriterion.ipstrategy.depth")?;
    options.text("sourcecriterion.ipstrategy.excludedips");
    let header = options.parsed("sourcecriterion.requestheadername", "the name of a header", |name| {
        is_header_name(name).then(|| name.to_ascii_lowercase())
    })?;
    let source = match (header, options.flag("sourcecriterion.requesthost")?) {
        (Some(name), _) => RateSource::Header(name),
        (None, true) => RateSource::Host,
        (None, false) => RateSource::Client,
    };
    Ok(average.map(|average| {
        Middleware::RateLimit(RateLimit {
            interval_ns: period_ns / average,
            burst,
            source,
        })
    }))
}
