//! Messages that are encoded before they are sent, because their values may change meanwhile.

use super::encode::{Written, KEEP};
use super::Codec;
use crate::etf::Apart;
use bytes::Bytes;
use pyo3::exceptions::PyMemoryError;
use pyo3::prelude::*;

/// `send` takes it in place of a whole message, on the connection that has made it.
#[pyclass(frozen, module = "barrel_p2p._native")]
pub struct EncodedMessage {
    bytes: Bytes,
    apart: Option<Apart>,
    ordinary_size: usize,
}

impl EncodedMessage {
    pub fn new(codec: &Codec, message: &Bound<'_, PyAny>) -> PyResult<Self> {
        let mut out = Vec::with_capacity(512);
        let written = codec.append_payload(message, &mut out, None, true)?;
        Ok(Self {
            bytes: out.into(),
            apart: written.apart,
            ordinary_size: written.ordinary_size,
        })
    }

    /// Does what `Codec::append_payload` would have done with the value.
    #[inline(never)]
    pub(super) fn append_to(&self, out: &mut Vec<u8>, allow_zero_copy: bool) -> PyResult<Written> {
        let (before, middle, behind) = match &self.apart {
            Some(apart) => (
                &self.bytes[..apart.at],
                &apart.content,
                &self.bytes[apart.at..],
            ),
            None => (&[][..], &self.bytes, &[][..]),
        };
        append(out, before)?;
        let apart = (allow_zero_copy && middle.len() >= KEEP).then(|| Apart {
            at: out.len(),
            content: middle.clone(),
            owner: None,
        });
        if apart.is_none() {
            append(out, middle)?;
        }
        append(out, behind)?;
        Ok(Written {
            apart,
            ordinary_size: self.ordinary_size,
        })
    }
}

fn append(out: &mut Vec<u8>, bytes: &[u8]) -> PyResult<()> {
    let room = out.try_reserve(bytes.len());
    room.map_err(|_| PyMemoryError::new_err("no memory to encode a term"))?;
    out.extend_from_slice(bytes);
    Ok(())
}
