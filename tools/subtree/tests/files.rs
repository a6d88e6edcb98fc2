//! Reads subtree files as people save and break them.

use std::io::Cursor;

use futures_util::{FutureExt, TryStreamExt};
use quorate_core::error::Error;
use quorate_core::operations::bulk::NodeKind;
use quorate_subtree::file::SubtreeFile;
use quorate_subtree::{Node, Tree};

const CLEAN: &str = r#"{"format": 1, "nodes": [
{"path":"","value":"grün 😀 \"}]\\","acl":["world:anyone:r","x509:CN=a,O=b:c:cdrwa"]},
{"path":"/a","value":null,"acl":["world:anyone:cdrwa"],"kind":"container"},
{"path":"/a/b","base64":"/w==","acl":["world:anyone:cdrwa"],"kind":"ttl","ttl_ms":5000},
{"path":"/a-b","value":"","acl":["world:anyone:cdrwa"]}
]}
"#;

fn read(bytes: &[u8]) -> Result<Vec<Node>, Error> {
    let file = SubtreeFile::open(Cursor::new(bytes), "tree.json", "/top")?;
    let nodes = Tree::<Error>::scan(&file, "/top").map_ok(|mut node| {
        node.line = None;
        node
    });
    nodes.try_collect().now_or_never().expect("a file never waits")
}

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

#[test]
fn a_file_gives_null_binary_and_empty_data_kinds_and_acls() {
    let nodes = read(CLEAN.as_bytes()).expect("valid");
    let seen =
        Vec::from_iter(nodes.iter().map(|node| (node.path(), node.image.data.as_deref(), node.image.kind)));
    assert_eq!(
        seen,
        [
            ("/top", Some("grün 😀 \"}]\\".as_bytes()), NodeKind::Persistent),
            ("/top/a", None, NodeKind::Container),
            ("/top/a/b", Some(&[0xff][..]), NodeKind::Ttl(5000)),
            ("/top/a-b", Some(&[][..]), NodeKind::Persistent),
        ]
    );
    assert_eq!(nodes[0].image.acl[1].id, "CN=a,O=b:c");
}

#[test]
fn files_as_editors_save_them_are_read_like_clean_ones() {
    let document: serde_json::Value = serde_json::from_str(CLEAN).expect("the format is JSON");
    let mut reversed = document["nodes"].as_array().expect("a list").clone();
    reversed.reverse();
    let crlf = CLEAN.replace('\n', "\r\n");
    let marked = format!("\u{feff}{crlf}");
    for (name, bytes) in [
        ("CRLF", crlf.clone().into_bytes()),
        ("CR", CLEAN.replace('\n', "\r").into_bytes()),
        ("byte-order mark", marked.clone().into_bytes()),
        ("UTF-16LE", utf16(&marked, u16::to_le_bytes)),
        ("UTF-16BE", utf16(&marked, u16::to_be_bytes)),
        ("no final newline", CLEAN.trim_end().into()),
        ("blank lines", format!("\n \t{}\n\n", CLEAN.replace('\n', " \n\n")).into_bytes()),
        ("indented", format!("{document:#}").into_bytes()),
        ("one line", document.to_string().into_bytes()),
        ("reordered", format!("{{\"nodes\": {}, \"format\": 1}}", serde_json::json!(reversed)).into_bytes()),
    ] {
        assert_eq!(read(&bytes), read(CLEAN.as_bytes()), "{name}");
    }
}

#[test]
fn a_character_may_span_two_reads() {
    for padding in ["", " "] {
        let value = "😀".repeat(40_000);
        let text = format!("{padding}{{\"nodes\":[{{\"path\":\"\",\"value\":\"{value}\"}}]}}");
        for bytes in [utf16(&format!("\u{feff}{text}"), u16::to_le_bytes), text.into_bytes()] {
            assert_eq!(read(&bytes).expect("valid")[0].image.data.as_deref(), Some(value.as_bytes()));
        }
    }
}

#[test]
fn the_error_for_a_malformed_file_names_its_line() {
    for (good, bad, line, word) in [
        ("\"format\": 1", "\"format\": 2", 1, "format 1"),
        ("\"nodes\"", "\"node\"", 1, "`node`"),
        ("\"value\":null", "\"valeu\":null", 3, "valeu"),
        ("\"value\":null", "\"value\":5", 3, "string"),
        ("\"container\"},", "\"container\"}", 4, "`,`"),
        ("\"container\"},", "\"container\",", 4, "starts at line 3"),
        ("\"container\"},", "\"container},", 3, "string"),
        ("\"container\"", "\"ephemeral\"", 3, "ephemeral"),
        ("\"/a/b\"", "\"a/b\"", 4, "slash"),
        ("\"/a/b\"", "\"/a/../b\"", 4, "relative"),
        ("\"/a-b\"", "\"/a\"", 5, "also at line 3"),
        ("\"/w==\"", "\"?\"", 4, "base64"),
        (",\"ttl_ms\":5000", "", 4, "ttl_ms"),
        (":5000", ":0", 4, "ttl_ms"),
        ("anyone:r\"", "anyone:x\"", 2, "permission"),
        ("world:anyone:r", "wrold:anyone:r", 2, "scheme"),
        ("]}\n]}", "]},\n]}", 6, "value"),
        ("\n]}\n", "\n", 6, "ends"),
        ("\n]}\n", "\n]}\n{}", 7, "after the end"),
    ] {
        assert!(CLEAN.contains(good), "{good}");
        for ending in ["\n", "\r\n"] {
            let error =
                read(CLEAN.replace(good, bad).replace('\n', ending).as_bytes()).expect_err(bad).detail;
            assert!(
                error.starts_with(&format!("tree.json, line {line}: ")) && error.contains(word),
                "{bad}: {error}"
            );
        }
    }
    let latin1 = Vec::from_iter(CLEAN.chars().map(|character| u8::try_from(character).unwrap_or(b'?')));
    assert!(read(&latin1).expect_err("Latin-1").detail.contains("line 2: the text is not UTF-8"));
    for unmarked in [utf16(CLEAN, u16::to_le_bytes), utf16(CLEAN, u16::to_be_bytes)] {
        assert!(read(&unmarked).expect_err("UTF-16").detail.contains("line 1: the text is not UTF-8"));
    }
}

#[test]
fn no_truncated_file_is_valid() {
    for length in 0..CLEAN.trim_end().len() {
        read(&CLEAN.as_bytes()[..length]).expect_err("truncated");
    }
}
