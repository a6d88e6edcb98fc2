//! Reads how many bytes a process has copied, from the profile that valgrind's DHAT writes when the process exits.

use std::path::Path;

use serde::Deserialize;

use crate::failure::Outcome;

/// The options of valgrind that make it write this profile. Only the total is needed, so stacks are short.
pub const OPTIONS: &[&str] = &["--tool=dhat", "--mode=copy", "--num-callers=2"];

#[derive(Deserialize)]
struct Profile {
    #[serde(rename = "pps")]
    call_sites: Vec<CallSite>,
}

#[derive(Deserialize)]
struct CallSite {
    #[serde(rename = "tb")]
    bytes: u64,
}

/// Returns the bytes that the process has passed to `memcpy` and similar functions.
pub fn copied_bytes(pid: u32, directory: &Path) -> Outcome<u64> {
    let profile: Profile =
        serde_json::from_slice(&std::fs::read(directory.join(format!("dhat.out.{pid}")))?)?;
    Ok(profile.call_sites.iter().map(|site| site.bytes).sum())
}
