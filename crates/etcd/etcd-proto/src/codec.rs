//! The codec of the generated clients and servers: protobuf, in buffers that fit the message.
//!
//! Rejected: tonic's default codec. It allocates 8 KiB for each request and each response, most of which have under a
//! hundred bytes, and it copies a large response each time its buffer doubles.

use std::marker::PhantomData;

use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic_prost::ProstDecoder;

/// The first capacity of a buffer.
const BUFFER_BYTES: usize = 512;
/// The amount of ready messages that a stream sends at once; tonic's default.
const BATCH_BYTES: usize = 32 * 1024;

fn buffer_settings() -> BufferSettings {
    BufferSettings::new(BUFFER_BYTES, BATCH_BYTES)
}

/// Encodes messages of type `E`, and decodes those of type `D`.
pub(crate) struct FittedCodec<E, D>(PhantomData<(E, D)>);

impl<E, D> Default for FittedCodec<E, D> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<E: Message + 'static, D: Message + Default + 'static> Codec for FittedCodec<E, D> {
    type Encode = E;
    type Decode = D;
    type Encoder = Self;
    type Decoder = ProstDecoder<D>;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> ProstDecoder<D> {
        ProstDecoder::new(buffer_settings())
    }
}

impl<E: Message, D> Encoder for FittedCodec<E, D> {
    type Item = E;
    type Error = Status;

    fn encode(&mut self, message: E, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(message.encoded_len());
        message
            .encode(buffer)
            .map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}
