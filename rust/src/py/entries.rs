//! Reads, weighs and hashes the entries of replicated maps.
//!
//! `replication/wire.py` and `columns.py` describe their terms, and the former decides which ones a map takes.
//! `replication/entry.py` merges them.

use super::term::Codec;
use super::thread_exit;
use crate::etf::check::{is_portable, Check};
use crate::etf::{Limits, Reader};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyDict, PyInt, PyMapping, PyString, PyTuple, PyType};

/// The end of the year 9999.
const MAX_WALL_MS: u64 = 253_402_300_799_999;
/// The clocks of the Erlang library fail when they count past it.
const MAX_LOGICAL: u64 = (1 << 31) - 2;

/// Of a stamp in a column: six for the wall time, and four for the counter.
const STAMP_BYTES: usize = 10;

type Term<'py> = Bound<'py, PyAny>;
type Atom<'py> = Bound<'py, PyString>;
/// `wall << 32 | logical`, which takes 96 bits.
type Stamp = u128;
/// A refusal names its reason.
type Checked<T> = Result<T, &'static str>;
/// The entries of a delta, and the reasons for its other parts.
type Read<'py> = (Vec<Term<'py>>, Vec<&'static str>);

pub fn add_to(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<EntryCodec>()?;
    module.add_function(wrap_pyfunction!(read_stamp, module)?)?;
    module.add("STAMP_BYTES", STAMP_BYTES)?;
    module.add("MAX_WALL_MS", MAX_WALL_MS)?;
    module.add("MAX_LOGICAL", MAX_LOGICAL)
}

#[pyclass(frozen, module = "barrel_p2p._native")]
pub struct EntryCodec {
    entry: Py<PyType>,
    /// The class of the live entries that hold their values encoded.
    packed: Py<PyType>,
    /// What an encoded value must keep to.
    value_limits: Limits,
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
        classes: (Py<PyType>, Py<PyType>),
        value_depth: u32,
        term_key: Py<PyAny>,
        codec: Py<Codec>,
        overhead_bytes: usize,
        in_memory: usize,
        bucket_shift: u32,
    ) -> Self {
        let (entry, packed) = classes;
        EntryCodec {
            entry,
            packed,
            value_limits: Limits {
                depth: value_depth,
                bytes: u32::MAX as usize,
                empty_text: true,
                ..Limits::default()
            },
            term_key,
            codec,
            overhead_bytes,
            in_memory,
            bucket_shift,
        }
    }

    /// The entries among the pairs of a delta, and the reason for each pair that is none.
    ///
    /// With `pack`, the entries hold their values encoded. It returns the encoding of a value, which is then checked.
    #[pyo3(signature = (pairs, small_bytes, pack, /))]
    fn read<'py>(
        &self,
        pairs: &Term<'py>,
        small_bytes: usize,
        pack: Option<Term<'py>>,
    ) -> PyResult<Read<'py>> {
        let writes = pairs.try_iter()?.map(|pair| {
            let (key, term): (Term<'py>, Term<'py>) = pair?.extract()?;
            Ok((key, read_write(&term)))
        });
        self.entries_of(writes, small_bytes, pack)
    }

    /// As `read`, for a delta in columns. Each row has a key, a value, a writer and the other dots.
    #[pyo3(signature = (rows, stamps, small_bytes, pack, /))]
    fn read_rows<'py>(
        &self,
        rows: &Term<'py>,
        stamps: &[u8],
        small_bytes: usize,
        pack: Option<Term<'py>>,
    ) -> PyResult<Read<'py>> {
        let rows = rows.try_iter()?.zip(stamps.chunks_exact(STAMP_BYTES));
        let writes = rows.map(|(row, stamp)| {
            let (key, value, writer, others): (_, _, _, Term<'py>) = row?.extract()?;
            Ok((key, read_row(value, writer, stamp, &others)))
        });
        self.entries_of(writes, small_bytes, pack)
    }

    /// Whether `data` is the encoding of a value that all readers, files and peers can take. It builds no object.
    #[pyo3(signature = (data, /))]
    fn is_value(&self, data: &Term<'_>) -> bool {
        let data = data.cast_exact::<PyBytes>();
        data.is_ok_and(|data| is_portable(data.as_bytes(), self.value_limits))
    }

    /// The offset behind the value that begins at `offset`, without a version byte. It builds no object.
    #[pyo3(signature = (data, offset, /))]
    fn end_of_value(&self, data: &[u8], offset: usize) -> PyResult<usize> {
        let mut reader = Reader::new(data, offset, self.value_limits);
        match reader.term(&mut Check::default()) {
            Ok(()) => Ok(reader.position()),
            Err(fault) => Err(PyValueError::new_err(fault.to_string())),
        }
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
    fn entries_of<'py>(
        &self,
        writes: impl Iterator<Item = PyResult<(Term<'py>, Checked<Write<'py>>)>>,
        small_bytes: usize,
        pack: Option<Term<'py>>,
    ) -> PyResult<Read<'py>> {
        thread_exit::guard();
        let mut entries = Vec::new();
        let mut reasons = Vec::new();
        for write in writes {
            let (key, write) = write?;
            let entry = match write {
                Ok(write) => self.checked_entry(&key, write, small_bytes, pack.as_ref())?,
                Err(reason) => Err(reason),
            };
            match entry {
                Ok(entry) => entries.push(entry),
                Err(reason) => reasons.push(reason),
            }
        }
        Ok((entries, reasons))
    }

    fn checked_entry<'py>(
        &self,
        key: &Term<'py>,
        mut write: Write<'py>,
        small_bytes: usize,
        pack: Option<&Term<'py>>,
    ) -> PyResult<Checked<Term<'py>>> {
        let py = key.py();
        let mut class = &self.entry;
        if let (Some(pack), Some(_)) = (pack, &write.node) {
            class = &self.packed;
            match refusing(py, pack.call1((&write.value,)), "value_too_large")? {
                Ok(data) if self.is_value(&data) => write.value = data,
                Ok(_) => return Ok(Err("bad_value")),
                Err(reason) => return Ok(Err(reason)),
            }
        }
        refusing(py, self.entry_of(class, key, write, small_bytes), "bad_key")
    }

    fn entry_of<'py>(
        &self,
        class: &Py<PyType>,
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
        class.bind(py).call1(fields)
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

/// A `ValueError` is the fault of the sender, and becomes a refusal.
fn refusing<T>(py: Python<'_>, result: PyResult<T>, reason: &'static str) -> PyResult<Checked<T>> {
    match result {
        Err(error) if error.is_instance_of::<PyValueError>(py) => Ok(Err(reason)),
        result => result.map(Ok),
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
    /// The greatest dot wins.
    fn live(value: Term<'py>, mut dots: Vec<Dot<'py>>) -> Checked<Self> {
        dots.sort_by(|one, other| one.rank().cmp(&other.rank()));
        let Dot { node, stamp } = dots.pop().ok_or("bad_dots")?;
        Ok(Write {
            value,
            node: Some(node),
            stamp,
            earlier: dots,
        })
    }

    fn tombstone(py: Python<'py>, stamp: Stamp) -> Self {
        Write {
            value: py.None().into_bound(py),
            node: None,
            stamp,
            earlier: Vec::new(),
        }
    }

    /// The Erlang library keeps and sends every dot (Erlang-0.1.0). We keep the greatest of each node.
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
        return Write::live(value, read_dots(&dots).ok_or("bad_dots")?);
    }
    let [stamp] = record(term, "tombstone").ok_or("bad_shape")?;
    let stamp = read_stamp(&stamp).ok_or("bad_stamp")?;
    Ok(Write::tombstone(term.py(), stamp))
}

/// A number stands for the writer of a tombstone, and for the other dots of an entry that has none.
fn read_row<'py>(
    value: Term<'py>,
    writer: Term<'py>,
    stamp: &[u8],
    others: &Term<'py>,
) -> Checked<Write<'py>> {
    let stamp = unpack_stamp(stamp).ok_or("bad_stamp")?;
    if writer.is_exact_instance_of::<PyInt>() {
        return Ok(Write::tombstone(value.py(), stamp));
    }
    let node = as_atom(writer).ok_or("bad_dots")?;
    let mut dots = match others.is_exact_instance_of::<PyInt>() {
        true => Vec::new(),
        false => read_dots(others).ok_or("bad_dots")?,
    };
    dots.push(Dot { node, stamp });
    Write::live(value, dots)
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
    stamp_of(as_number(&wall)?, as_number(&logical)?)
}

fn unpack_stamp(bytes: &[u8]) -> Option<Stamp> {
    let number = |bytes: &[u8]| bytes.iter().fold(0, |n, &byte| n << 8 | u64::from(byte));
    let (wall, logical) = bytes.split_at(STAMP_BYTES - 4);
    stamp_of(number(wall), number(logical))
}

fn stamp_of(wall: u64, logical: u64) -> Option<Stamp> {
    let is_in_range = wall <= MAX_WALL_MS && logical <= MAX_LOGICAL;
    is_in_range.then(|| (Stamp::from(wall) << 32) | Stamp::from(logical))
}

fn as_number(term: &Term<'_>) -> Option<u64> {
    term.cast_exact::<PyInt>().ok()?.extract().ok()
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
