//! The inner step of `erlang:phash2`, for cluster/phash2.py. Each new member of a cluster needs 64 of them.

use pyo3::prelude::*;

/// Jenkins' mix of three words. Only the low 32 bits of the arguments count.
#[pyfunction]
#[pyo3(signature = (a, b, c, /))]
pub fn jenkins_mix(a: i64, b: i64, c: i64) -> (u32, u32, u32) {
    let (mut a, mut b, mut c) = (a as u32, b as u32, c as u32);
    for (first, second, third) in [(13, 8, 13), (12, 16, 5), (3, 10, 15)] {
        a = a.wrapping_sub(b).wrapping_sub(c) ^ (c >> first);
        b = b.wrapping_sub(c).wrapping_sub(a) ^ (a << second);
        c = c.wrapping_sub(a).wrapping_sub(b) ^ (b >> third);
    }
    (a, b, c)
}
