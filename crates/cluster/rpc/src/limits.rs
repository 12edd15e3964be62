//! The limits of connections and requests between nodes.

use std::time::Duration;

/// The longest wait for a connection to another node.
pub const CONNECT_WAIT_MAX: Duration = Duration::from_secs(1);
/// The most requests at a time on a connection with a trusted node, which forwards the blocking queries of its clients.
pub const TRUSTED_STREAMS_MAX: u32 = 8_192;
/// The most requests at a time on a connection with an untrusted node.
pub const UNTRUSTED_STREAMS_MAX: u32 = 512;
/// The bytes of one stream that may be on their way.
pub const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// The bytes of all streams of a connection that may be on their way. It takes 256 stalled readers to stall the others.
pub const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
/// The divisor of both windows for the requests of an untrusted node, whose unread bytes wait in this node's memory.
pub const UNTRUSTED_WINDOW_DIVISOR: u32 = 8;
/// The longest frame of the node transport that carries a part of HTTP/2.
pub const FRAME_BYTES_MAX: usize = 32 << 10;
/// The silence on a connection in use after which it is pinged, and the wait for the answer.
pub const PING_AFTER: Duration = Duration::from_secs(4);
/// The most requests of one node that the handlers answer at a time. Each may hold a window of unsent bytes.
pub const REQUESTS_PER_NODE_MAX: usize = 32;
/// The most trusted nodes that one request is sent to.
pub const NODES_TRIED_MAX: usize = 5;
/// The time for which a node that has not answered such a request is asked last.
pub const FAILED_NODE_PAUSE: Duration = Duration::from_secs(10);
