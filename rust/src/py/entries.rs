//! Reads, weighs and hashes the entries of replicated maps.
//!
//! `replication/wire.py` describes their terms and decides which ones a map takes. `replication/entry.py` merges them.

use super::term::Codec;
use super::thread_exit;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyDict, PyInt, PyMapping, PyString, PyTuple, PyType};

/// The end of the year 9999.
const MAX_WALL_MS: u64 = 253_402_300_799_999;
/// The clocks of the Erlang library fail when they count past it.
const MAX_LOGICAL: u64 = (1 << 31) - 2;

type Term<'py> = Bound<'py, PyAny>;
type Atom<'py> = Bound<'py, PyString>;
/// `wall << 32 | logical`, which takes 96 bits.
type Stamp = u128;
/// A refusal names its reason.
type Checked<T> = Result<T, &'static str>;

pub fn add_to(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<EntryCodec>()?;
    module.add_function(wrap_pyfunction!(read_stamp, module)?)?;
    module.add("MAX_WALL_MS", MAX_WALL_MS)?;
    module.add("MAX_LOGICAL", MAX_LOGICAL)
}

#[pyclass(frozen, module = "barrel_p2p._native")]
pub struct EntryCodec {
    entry: Py<PyType>,
    term_key: Py<PyAny>,
    /// It refuses a pair of key and value that can't travel in a delta.
    codec: Py<Codec>,
    /// The memory of an entry beside its key and value.
    overhead_bytes: usize,
    /// How many times its encoding a term may take in memory.
    in_memory: usize,
    bucket_shift: u32,
}

#[pymethods]
impl EntryCodec {
    #[new]
    fn new(
        entry: Py<PyType>,
        term_key: Py<PyAny>,
        codec: Py<Codec>,
        overhead_bytes: usize,
        in_memory: usize,
        bucket_shift: u32,
    ) -> Self {
        EntryCodec {
            entry,
            term_key,
            codec,
            overhead_bytes,
            in_memory,
            bucket_shift,
        }
    }

    /// The entries among the pairs of a delta, and the reason for each pair that is none.
    #[pyo3(signature = (pairs, small_bytes, /))]
    fn read<'py>(
        &self,
        pairs: &Term<'py>,
        small_bytes: usize,
    ) -> PyResult<(Vec<Term<'py>>, Vec<&'static str>)> {
        thread_exit::guard();
        let mut entries = Vec::new();
        let mut reasons = Vec::new();
        for pair in pairs.try_iter()? {
            let (key, term): (Term<'py>, Term<'py>) = pair?.extract()?;
            match read_write(&term).map(|write| self.entry_of(&key, write, small_bytes)) {
                Ok(Ok(entry)) => entries.push(entry),
                Ok(Err(error)) if error.is_instance_of::<PyValueError>(key.py()) => {
                    reasons.push("bad_key")
                }
                Ok(Err(error)) => return Err(error),
                Err(reason) => reasons.push(reason),
            }
        }
        Ok((entries, reasons))
    }

    /// The memory of an entry, and the bytes of its encoded key and value. Both are 0 unless these are small terms.
    #[pyo3(signature = (key, value, small_bytes, /))]
    fn measure<'py>(
        &self,
        key: &Term<'py>,
        value: &Term<'py>,
        small_bytes: usize,
    ) -> PyResult<(usize, usize)> {
        thread_exit::guard();
        let pair = PyTuple::new(key.py(), [key, value])?;
        match self.sizes_if_small(&pair, small_bytes) {
            Err(error) if error.is_instance_of::<PyValueError>(key.py()) => Ok((0, 0)),
            sizes => Ok(sizes?.unwrap_or_default()),
        }
    }

    /// The digest of one version of a key, given by its `term_key`. The upper bits tell the bucket of the key.
    #[pyo3(signature = (index, node, stamp, /))]
    fn digest(&self, index: &Term<'_>, node: Option<&str>, stamp: Stamp) -> PyResult<u64> {
        let of_key = match index.cast_exact::<PyTuple>() {
            Ok(encoded) => hash64(&[encoded.get_item(0)?.cast::<PyBytes>()?.as_bytes()]),
            Err(_) => hash64(&[&self.codec.get().canonical_bytes(index.py(), index, false)?]),
        };
        let writer = node.unwrap_or_default().as_bytes();
        let of_version = hash64(&[&of_key.to_be_bytes(), &stamp.to_be_bytes()[4..], writer]);
        let bucket_bits = u64::MAX << self.bucket_shift;
        Ok((of_key & bucket_bits) | (of_version & !bucket_bits))
    }
}

impl EntryCodec {
    fn entry_of<'py>(
        &self,
        key: &Term<'py>,
        write: Write<'py>,
        small_bytes: usize,
    ) -> PyResult<Term<'py>> {
        let py = key.py();
        let more = write.other_writers()?;
        let Write {
            value, node, stamp, ..
        } = write;
        let index = self.term_key.bind(py).call1((key,))?;
        let writer = node.as_ref().map(|node| node.to_str()).transpose()?;
        let digest = self.digest(&index, writer, stamp)?;
        let (size, encoded) = self.measure(key, &value, small_bytes)?;
        let fields = (key, index, value, node, stamp, more, digest, size, encoded);
        self.entry.bind(py).call1(fields)
    }

    fn sizes_if_small(
        &self,
        pair: &Term<'_>,
        small_bytes: usize,
    ) -> PyResult<Option<(usize, usize)>> {
        let codec = self.codec.get();
        let max_weight = self.in_memory * small_bytes;
        let weight = codec.memory_of(pair.py(), pair, max_weight)?;
        if weight > max_weight {
            return Ok(None);
        }
        let mut encoded = Vec::with_capacity(weight);
        codec.encode_term(pair.py(), pair, &mut encoded, None)?;
        let sizes = (self.overhead_bytes + weight, encoded.len());
        Ok((encoded.len() < small_bytes).then_some(sizes))
    }
}

/// An entry without its key. A tombstone has no node.
struct Write<'py> {
    value: Term<'py>,
    node: Option<Atom<'py>>,
    stamp: Stamp,
    /// The dots that have lost, in ascending order.
    earlier: Vec<Dot<'py>>,
}

struct Dot<'py> {
    node: Atom<'py>,
    stamp: Stamp,
}

impl<'py> Write<'py> {
    /// The Erlang library keeps and sends every dot. We keep the greatest of each node.
    fn other_writers(&self) -> PyResult<Option<Bound<'py, PyDict>>> {
        let mut stamps = None;
        for dot in &self.earlier {
            if dot.node.as_any().ne(&self.node)? {
                let stamps = stamps.get_or_insert_with(|| PyDict::new(self.value.py()));
                stamps.set_item(&dot.node, dot.stamp)?;
            }
        }
        Ok(stamps)
    }
}

impl Dot<'_> {
    fn rank(&self) -> (Stamp, Option<&str>) {
        (self.stamp, self.node.to_str().ok())
    }
}

fn read_write<'py>(term: &Term<'py>) -> Checked<Write<'py>> {
    if let Some([value, dots]) = record(term, "value") {
        let mut earlier = read_dots(&dots).ok_or("bad_dots")?;
        earlier.sort_by(|one, other| one.rank().cmp(&other.rank()));
        let Dot { node, stamp } = earlier.pop().ok_or("bad_dots")?;
        return Ok(Write {
            value,
            node: Some(node),
            stamp,
            earlier,
        });
    }
    let [stamp] = record(term, "tombstone").ok_or("bad_shape")?;
    Ok(Write {
        value: term.py().None().into_bound(term.py()),
        node: None,
        stamp: read_stamp(&stamp).ok_or("bad_stamp")?,
        earlier: Vec::new(),
    })
}

fn read_dots<'py>(term: &Term<'py>) -> Option<Vec<Dot<'py>>> {
    let dots = term.cast::<PyMapping>().ok()?.try_iter().ok()?;
    dots.map(|dot| read_dot(&dot.ok()?)).collect()
}

fn read_dot<'py>(term: &Term<'py>) -> Option<Dot<'py>> {
    let (node, stamp): (Term<'py>, Term<'py>) =
        term.cast_exact::<PyTuple>().ok()?.extract().ok()?;
    Some(Dot {
        node: as_atom(node)?,
        stamp: read_stamp(&stamp)?,
    })
}

/// The stamp of `{timestamp, Wall, Logical}`. None for anything else, also if a number is out of range.
#[pyfunction]
#[pyo3(signature = (term, /))]
fn read_stamp(term: &Term<'_>) -> Option<Stamp> {
    let [wall, logical] = record(term, "timestamp")?;
    let wall = number_up_to(&wall, MAX_WALL_MS)?;
    let logical = number_up_to(&logical, MAX_LOGICAL)?;
    Some((Stamp::from(wall) << 32) | Stamp::from(logical))
}

fn number_up_to(term: &Term<'_>, max: u64) -> Option<u64> {
    let number: u64 = term.cast_exact::<PyInt>().ok()?.extract().ok()?;
    (number <= max).then_some(number)
}

/// The fields of a tuple that begins with the atom `tag`.
fn record<'py, const N: usize>(term: &Term<'py>, tag: &str) -> Option<[Term<'py>; N]> {
    let mut items = term.cast_exact::<PyTuple>().ok()?.iter();
    let first = as_atom(items.next()?)?;
    if items.len() != N || first.to_str().ok()? != tag {
        return None;
    }
    Some(std::array::from_fn(|_| items.next().expect("N are left")))
}

fn as_atom(term: Term<'_>) -> Option<Atom<'_>> {
    static ATOM: PyOnceLock<Py<PyType>> = PyOnceLock::new();
    let class = ATOM.import(term.py(), "barrel_p2p.term.types", "Atom");
    if !term.is_exact_instance(class.ok()?) {
        return None;
    }
    term.cast_into().ok()
}

/// 64 bits of BLAKE2b.
fn hash64(parts: &[&[u8]]) -> u64 {
    let mut state = blake2b_simd::Params::new().hash_length(8).to_state();
    for part in parts {
        state.update(part);
    }
    u64::from_be_bytes(state.finalize().as_bytes().try_into().expect("8 bytes"))
}
