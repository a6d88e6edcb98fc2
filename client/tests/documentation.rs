//! Checks that every Rust, Go and JavaScript block in docs/develop is part of an example, and so compiles.

use std::fs;
use std::path::Path;

/// Returns the path and text of each file in `directory` that has the given `extension`. Every line of the
/// text is trimmed of leading and trailing whitespace.
fn texts(directory: &str, extension: &str) -> Vec<(String, String)> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join(directory);
    let entries = fs::read_dir(&directory).expect("the directory is in the repository");
    let paths = entries.map(|entry| entry.expect("the directory can be read").path());
    paths
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .map(|path| {
            let text = fs::read_to_string(&path).expect("a listed file can be read");
            let lines: Vec<&str> = text.lines().map(str::trim).collect();
            (path.display().to_string(), lines.join("\n") + "\n")
        })
        .collect()
}

#[test]
fn every_code_block_in_the_docs_is_part_of_an_example() {
    check("rust", &texts("examples", "rs"));
    check("go", &[texts("examples/go", "go"), texts("examples/go/counter", "go")].concat());
    check("js", &texts("examples/node", "js"));
}

fn check(language: &str, examples: &[(String, String)]) {
    let mut blocks = 0;
    for (page, text) in texts("../docs/develop", "md") {
        for block in text.split(&format!("```{language}\n")).skip(1) {
            let code = block.split("```").next().unwrap_or_default();
            blocks += 1;
            let is_in_example = examples.iter().any(|(_, example)| example.contains(code));
            assert!(is_in_example, "{page}: no file in client/examples has these lines:\n{code}");
        }
    }
    assert!(blocks > 0, "the docs contain no {language} blocks");
}
