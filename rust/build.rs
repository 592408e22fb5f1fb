//! Tells the code whether its Python is free-threaded, and whether it is built with a profile, which benchmarks report.

fn main() {
    pyo3_build_config::use_pyo3_cfgs();
    println!("cargo::rustc-check-cfg=cfg(pgo)");
    if std::env::var("CARGO_ENCODED_RUSTFLAGS").is_ok_and(|flags| flags.contains("profile-use")) {
        println!("cargo::rustc-cfg=pgo");
    }
    println!("cargo::rerun-if-changed=build.rs");
}
