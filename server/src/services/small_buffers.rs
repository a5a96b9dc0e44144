//! Smaller buffers for the streams that every client keeps open, and that are mostly idle.
//!
//! By default, tonic gives each direction of a stream 8 KiB. A buffer still grows for a larger message.

use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

const BUFFER_BYTES: usize = 512;
/// Messages that are ready are sent together up to this size, which is tonic's default.
const BATCH_BYTES: usize = 32 << 10;

/// A codec, or its encoder or decoder, with small buffers.
pub(super) struct SmallBuffers<C>(pub(super) C);

impl<C: Codec> Codec for SmallBuffers<C> {
    type Encode = C::Encode;
    type Decode = C::Decode;
    type Encoder = SmallBuffers<C::Encoder>;
    type Decoder = SmallBuffers<C::Decoder>;

    fn encoder(&mut self) -> Self::Encoder {
        SmallBuffers(self.0.encoder())
    }

    fn decoder(&mut self) -> Self::Decoder {
        SmallBuffers(self.0.decoder())
    }
}

impl<E: Encoder> Encoder for SmallBuffers<E> {
    type Item = E::Item;
    type Error = E::Error;

    fn encode(&mut self, message: E::Item, buffer: &mut EncodeBuf<'_>) -> Result<(), E::Error> {
        self.0.encode(message, buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, BATCH_BYTES)
    }
}

impl<D: Decoder> Decoder for SmallBuffers<D> {
    type Item = D::Item;
    type Error = D::Error;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<D::Item>, D::Error> {
        self.0.decode(buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, BATCH_BYTES)
    }
}
