//! Compresses responses with gzip, as they stream.

use std::io::Write as _;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::write::GzEncoder;
use hyper::body::{Body, Frame};
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::{Method, Request, StatusCode};
use revoada_routes::Compression;

use crate::headers::{add_vary, has_item, list_items};
use crate::reply::{Reply, ReplyBody, ReplyError, ReplyFrame};

/// The starts of media types that are compressed already, or whose parts must not wait.
const UNSUITABLE_TYPES: [&str; 14] = [
    "image/avif",
    "image/gif",
    "image/jpeg",
    "image/png",
    "image/webp",
    "audio/",
    "video/",
    "font/woff",
    "application/grpc",
    "application/gzip",
    "application/x-gzip",
    "application/zip",
    "application/zstd",
    "text/event-stream",
];

/// What a request says about gzip.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum AcceptedCoding {
    #[default]
    Refused,
    Unstated,
    Gzip,
}

impl AcceptedCoding {
    pub fn of<B>(request: &Request<B>) -> Self {
        let headers = request.headers();
        let is_wanted = |wanted: &str| {
            list_items(headers, &header::ACCEPT_ENCODING).find_map(|item| {
                let item = str::from_utf8(item).ok()?;
                let (name, weight) = item.split_once(';').unwrap_or((item, ""));
                let weight = weight
                    .split_once('=')
                    .map_or(Ok(1.0), |(_, number)| number.trim().parse::<f32>());
                let is_positive = weight.is_ok_and(|weight| weight > 0.0);
                name.trim().eq_ignore_ascii_case(wanted).then_some(is_positive)
            })
        };
        match is_wanted("gzip").or_else(|| is_wanted("*")) {
            _ if request.method() == Method::HEAD => Self::Refused,
            Some(true) => Self::Gzip,
            _ if headers.contains_key(header::ACCEPT_ENCODING) => Self::Refused,
            _ => Self::Unstated,
        }
    }
}

fn has_suitable_type(compression: &Compression, headers: &HeaderMap) -> bool {
    let written = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media_type = written.and_then(|text| text.split(';').next()).unwrap_or_default();
    let media_type = media_type.trim().to_ascii_lowercase();
    if !compression.included_types.is_empty() {
        return compression.included_types.contains(&media_type);
    }
    !compression.excluded_types.contains(&media_type)
        && !UNSUITABLE_TYPES.iter().any(|start| media_type.starts_with(start))
}

/// Compresses a response if that is allowed and worthwhile.
pub fn finish(compression: &Compression, coding: AcceptedCoding, reply: &mut Reply) {
    let (status, headers, body) = (reply.status(), reply.headers(), reply.body());
    let is_suitable = !status.is_informational()
        && status != StatusCode::PARTIAL_CONTENT
        && !headers.contains_key(header::CONTENT_ENCODING)
        && !has_item(headers, &header::CACHE_CONTROL, "no-transform")
        && has_suitable_type(compression, headers);
    if !is_suitable {
        return;
    }
    let is_short =
        body.is_end_stream() || (body.size_hint().exact()).is_some_and(|bytes| bytes < compression.bytes_min);
    let is_accepted = coding == AcceptedCoding::Gzip || coding == AcceptedCoding::Unstated && compression.is_default;
    let headers = reply.headers_mut();
    add_vary(headers, "Accept-Encoding");
    if is_accepted && !is_short {
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        headers.remove(header::CONTENT_LENGTH);
        headers.remove(header::ACCEPT_RANGES);
        reply.body_mut().wrap(|body| GzipBody {
            body,
            encoder: Some(GzEncoder::new(Vec::new(), flate2::Compression::new(2))),
            holds_input: false,
            trailers: None,
        });
    }
}

struct GzipBody {
    body: ReplyBody,
    /// None after the end of the data.
    encoder: Option<GzEncoder<Vec<u8>>>,
    /// The client could not yet decode all that the encoder has got.
    holds_input: bool,
    trailers: Option<HeaderMap>,
}

impl Body for GzipBody {
    type Data = Bytes;
    type Error = ReplyError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<ReplyFrame> {
        let own = self.get_mut();
        let data = |bytes: Vec<u8>| Poll::Ready(Some(Ok(Frame::data(bytes.into()))));
        while let Some(encoder) = &mut own.encoder {
            match Pin::new(&mut own.body).poll_frame(context)? {
                // The service may be silent for long, and the client must have what it has sent so far.
                Poll::Pending if std::mem::take(&mut own.holds_input) => encoder.flush()?,
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Some(frame)) if frame.is_data() => {
                    encoder.write_all(&frame.into_data().unwrap_or_default())?;
                    own.holds_input = true;
                }
                Poll::Ready(last) => {
                    encoder.try_finish()?;
                    let rest = std::mem::take(encoder.get_mut());
                    (own.encoder, own.trailers) = (None, last.and_then(|frame| frame.into_trailers().ok()));
                    return data(rest);
                }
            }
            if !encoder.get_ref().is_empty() {
                return data(std::mem::take(encoder.get_mut()));
            }
        }
        Poll::Ready(own.trailers.take().map(|trailers| Ok(Frame::trailers(trailers))))
    }
}
