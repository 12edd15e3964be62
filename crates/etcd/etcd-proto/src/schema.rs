//! The messages as tables: names, numbers and kinds of all fields, for the JSON mapping of protobuf.
//!
//! Rejected: generated code for each message (pbjson), which is several times the size of these tables, and reflection at
//! run time (prost-reflect), which needs the descriptors and their parser in the program.

/// A message.
#[derive(Debug)]
pub struct MessageSchema {
    /// Its name with the package.
    pub name: &'static str,
    /// Its fields, in the order of the .proto file.
    pub fields: &'static [FieldSchema],
}

/// A field of a message.
#[derive(Debug)]
pub struct FieldSchema {
    /// Its number.
    pub number: u32,
    /// Its name in the .proto file.
    pub name: &'static str,
    /// The same name in camel case, as protobuf's JSON mapping writes it.
    pub json_name: &'static str,
    /// The kind of its value.
    pub kind: FieldKind,
    /// It is a list.
    pub repeated: bool,
    /// The full name of the group of which only one field can be set.
    pub oneof: Option<&'static str>,
}

/// The kind of a value.
#[derive(Debug, Clone, Copy)]
pub enum FieldKind {
    /// `bool`.
    Bool,
    /// `int32`.
    Int32,
    /// `int64`.
    Int64,
    /// `uint32`.
    Uint32,
    /// `uint64`.
    Uint64,
    /// `string`.
    String,
    /// `bytes`.
    Bytes,
    /// A value of this enum.
    Enum(&'static EnumSchema),
    /// This message.
    Message(&'static MessageSchema),
}

/// An enum.
#[derive(Debug)]
pub struct EnumSchema {
    /// The names and numbers of its values.
    pub values: &'static [(&'static str, i32)],
}

/// A method of a service.
#[derive(Debug)]
pub struct MethodSchema {
    /// Its path in gRPC, for example `/etcdserverpb.KV/Range`.
    pub path: &'static str,
    /// The message that clients send.
    pub request: &'static MessageSchema,
    /// The message that servers return.
    pub response: &'static MessageSchema,
    /// Clients may send several messages.
    pub streams_requests: bool,
    /// Servers may return several messages.
    pub streams_responses: bool,
}

#[allow(dead_code, reason = "some messages are stored, and belong to no method")]
mod tables {
    use super::{EnumSchema, FieldKind, FieldSchema, MessageSchema, MethodSchema};

    include!("generated/schema.rs");
}

pub use tables::METHODS;
