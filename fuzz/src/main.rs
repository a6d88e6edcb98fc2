//! Runs the fuzz target named by `QUORATE_FUZZ` under libFuzzer. If the variable is unset, `quorate-fuzz DIR`
//! writes each target's seeds to `DIR/NAME/` and prints the target names.
#![no_main]

use std::fs;
use std::path::PathBuf;
use std::process::exit;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use quorate_fuzz::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("QUORATE_FUZZ").unwrap_or_default();
    TARGETS.iter().find(|target| target.name == name).expect("QUORATE_FUZZ must name a fuzz target")
});

fn write_seeds() -> Result<(), Box<dyn std::error::Error>> {
    let dir = PathBuf::from(std::env::args_os().nth(1).ok_or("usage: quorate-fuzz DIR")?);
    for target in &TARGETS {
        let dir = dir.join(target.name);
        fs::create_dir_all(&dir)?;
        for (number, seed) in (target.seeds)().iter().enumerate() {
            fs::write(dir.join(format!("seed-{number}")), seed)?;
        }
        println!("{}", target.name);
    }
    Ok(())
}

fn prepare() {
    if std::env::var_os("QUORATE_FUZZ").is_none() {
        exit(match write_seeds() {
            Ok(()) => 0,
            Err(error) => {
                eprintln!("{error}");
                1
            }
        });
    }
}

fuzz_target!(init: prepare(), |data: &[u8]| (TARGET.read)(data));
