//! Checks that the committed generated code matches the .proto files.

use std::fs;

use generate_proto::{generate, generated_files, repository};

#[test]
fn the_generated_files_are_up_to_date() {
    let fresh = tempfile::tempdir().expect("create a temporary directory");
    generate(fresh.path()).expect("the .proto files compile");
    let files = generated_files(fresh.path()).expect("list the regenerated files");
    assert_eq!(
        files,
        generated_files(&repository()).expect("list the committed files"),
        "run `cargo run --manifest-path proto/generate/Cargo.toml`"
    );
    for file in files {
        let (new, committed) = (fs::read(fresh.path().join(&file)), fs::read(repository().join(&file)));
        let same = new.expect("read the regenerated file") == committed.expect("read the committed file");
        assert!(
            same,
            "{} is out of date: run `cargo run --manifest-path proto/generate/Cargo.toml`",
            file.display()
        );
    }
}
