//! Compiles shim/faults.c, a library that is preloaded into cluster members to inject clock and fsync faults.
//!
//! The build uses the C compiler `cc`, which Rust needs for linking anyway. If there is no C compiler, the
//! test harness still works, but reports that it cannot inject these faults.

use std::path::PathBuf;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=shim/faults.c");
    let Some(folder) = std::env::var_os("OUT_DIR").map(PathBuf::from) else { return };
    let library = folder.join("faults.so");
    let compiled = Command::new("cc")
        .args(["-O2", "-Wall", "-shared", "-fPIC", "-o"])
        .arg(&library)
        .args(["shim/faults.c", "-ldl"])
        .status();
    if !compiled.is_ok_and(|status| status.success()) {
        println!("cargo::warning=shim/faults.c was not compiled: no clock or fsync faults");
        if let Err(error) = std::fs::write(&library, b"") {
            println!("cargo::error={}: {error}", library.display());
        }
    }
}
