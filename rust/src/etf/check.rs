//! A builder that builds nothing: it only checks that the bytes are a term.

use super::builder::{Builder, RawRecord, RawReference};
use super::canonical::Canonical;
use super::compact::Leaf;
use super::{tag, Fail, Fault, Limits, Reader, MAX_ATOM_CHARS, VERSION};

/// Checks everything that needs no memory. Builders that hold the keys of maps find the duplicate ones.
#[derive(Default)]
pub struct Check {
    /// Whether there was a map with more than one key.
    pub maps: bool,
    /// Whether there was a fun in the format that no node reads since OTP 23.
    pub old_funs: bool,
    /// Whether two keys of a map had the same fingerprint, as equal keys do.
    pub similar_keys: bool,
    open_keys: u32,
    /// The sum of the hashes of all atoms, binaries and integers within keys. What a key adds is its fingerprint.
    sum: u64,
    /// Of the keys of the open maps.
    fingerprints: Vec<u64>,
}

impl Check {
    /// FNV-1a. A peer can choose collisions, but they only cost a closer look.
    #[inline]
    fn add_to_key(&mut self, bytes: &[u8]) {
        if self.open_keys > 0 {
            let step =
                |hash: u64, &byte: &u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
            let hash = bytes.iter().fold(0xcbf2_9ce4_8422_2325, step);
            self.sum = self.sum.wrapping_add(hash);
        }
    }
}

/// Whether `data` is just one external term that every node can read, and that may stand inside another term.
pub fn is_portable(data: &[u8], limits: Limits) -> bool {
    let mut check = Check::default();
    let mut reader = Reader::new(data, 1, limits);
    if data.first() != Some(&VERSION) || reader.term(&mut check).is_err() {
        return false;
    }
    if reader.position() != data.len() || reader.met_record() || check.old_funs {
        return false;
    }
    // Only a builder that holds the keys finds equal ones.
    let mut keys = Canonical::new(usize::MAX);
    !check.similar_keys || Reader::new(data, 1, limits).term(&mut keys).is_ok()
}

/// `text` as an atom's: valid UTF-8 of at most 255 characters.
pub fn atom_text(text: &[u8], at: usize) -> Result<&str, Fail> {
    let text = std::str::from_utf8(text).map_err(|_| Fault::new(at, "atom is not valid UTF-8"))?;
    if text.len() > MAX_ATOM_CHARS && text.chars().count() > MAX_ATOM_CHARS {
        return Err(Fault::new(at, "atom has more than 255 characters"));
    }
    Ok(text)
}

impl Builder for Check {
    type Value = ();
    type Items = ();
    /// The position of its first key in `fingerprints`.
    type Pairs = usize;

    fn small(&mut self, value: u8) -> Result<(), Fail> {
        self.integer(value.into())
    }
    fn integer(&mut self, value: i64) -> Result<(), Fail> {
        self.add_to_key(&value.to_le_bytes());
        Ok(())
    }
    fn big(&mut self, _: bool, _: &[u8]) -> Result<(), Fail> {
        Ok(())
    }
    fn float(&mut self, _: f64) -> Result<(), Fail> {
        Ok(())
    }
    fn atom(&mut self, text: &[u8], at: usize) -> Result<(), Fail> {
        self.add_to_key(text);
        atom_text(text, at).map(|_| ())
    }
    fn name(&mut self, text: &[u8], at: usize) -> Result<(), Fail> {
        atom_text(text, at).map(|_| ())
    }
    fn binary(&mut self, data: &[u8]) -> Result<(), Fail> {
        self.add_to_key(data);
        Ok(())
    }
    fn text(&mut self, data: &[u8]) -> Result<(), Fail> {
        self.binary(data)
    }
    fn bits(&mut self, _: &[u8], _: u8) -> Result<(), Fail> {
        Ok(())
    }
    fn pid(&mut self, _: (), _: u32, _: u32, _: u32, _: &[u8]) -> Result<(), Fail> {
        Ok(())
    }
    fn port(&mut self, _: (), _: u64, _: u32) -> Result<(), Fail> {
        Ok(())
    }
    fn reference(&mut self, _: (), _: RawReference<'_>) -> Result<(), Fail> {
        Ok(())
    }
    fn export(&mut self, _: (), _: (), _: u32) -> Result<(), Fail> {
        Ok(())
    }
    fn fun(&mut self, raw: &[u8]) -> Result<(), Fail> {
        self.old_funs |= raw.first() == Some(&tag::FUN);
        Ok(())
    }
    fn tuple_begin(&mut self, _: usize) -> Result<(), Fail> {
        Ok(())
    }
    fn tuple_put(&mut self, _: &mut (), _: ()) {}
    fn tuple_end(&mut self, _: ()) -> Result<(), Fail> {
        Ok(())
    }
    fn list_begin(&mut self, _: usize) -> Result<(), Fail> {
        Ok(())
    }
    fn list_put(&mut self, _: &mut (), _: ()) -> Result<(), Fail> {
        Ok(())
    }
    fn list_end(&mut self, _: ()) -> Result<(), Fail> {
        Ok(())
    }
    fn improper(&mut self, _: (), _: ()) -> Result<(), Fail> {
        Ok(())
    }
    fn string(&mut self, bytes: &[u8]) -> Result<(), Fail> {
        bytes.iter().try_for_each(|&byte| self.small(byte))
    }
    fn record(&mut self, _: RawRecord<Self>) -> Result<(), Fail> {
        Ok(())
    }
    fn kept(&mut self, _: usize, _: usize) -> Result<(), Fail> {
        Ok(())
    }
    fn leaf(&mut self, _: Leaf, _: usize) -> Result<(), Fail> {
        Ok(())
    }
    fn map_begin(&mut self, n: usize) -> Result<usize, Fail> {
        self.maps |= n > 1;
        Ok(self.fingerprints.len())
    }
    fn key_begin(&mut self) {
        self.open_keys += 1;
        self.fingerprints.push(self.sum);
    }
    fn key_end(&mut self) {
        self.open_keys -= 1;
        if let Some(before) = self.fingerprints.last_mut() {
            *before = self.sum.wrapping_sub(*before);
        }
    }
    fn map_put(&mut self, _: &mut usize, _: (), _: ()) -> Result<(), Fail> {
        Ok(())
    }
    fn map_end(&mut self, first: usize, _: usize) -> Result<(), Fail> {
        let keys = &mut self.fingerprints[first..];
        keys.sort_unstable();
        self.similar_keys |= keys.windows(2).any(|two| two[0] == two[1]);
        self.fingerprints.truncate(first);
        Ok(())
    }
}
