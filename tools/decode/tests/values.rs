//! Tests what values and names decode to, and the limits.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::encoding::encode_varint;
use quorate_decode::{BYTES_MAX, Content, DEPTH_MAX, Decoded, Error, Format};

fn gzip(data: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(data).expect("writes to memory");
    encoder.finish().expect("writes to memory")
}

fn zstd(data: &[u8]) -> Vec<u8> {
    zstd::encode_all(data, 1).expect("writes to memory")
}

fn decode(data: &[u8]) -> Decoded<'_> {
    quorate_decode::value(data, BYTES_MAX).expect("the value is within the limits")
}

fn field(data: &[u8], path: &str) -> Option<String> {
    decode(data).field(path).map(|json| json.compact().into())
}

fn rejection(data: &[u8]) -> Error {
    quorate_decode::value(data, 1 << 20).expect_err("the value is beyond a limit")
}

/// Returns `depth` messages, each of which is field 1 of the one around it.
fn nested_messages(depth: usize) -> Vec<u8> {
    let mut reversed = vec![1, 8];
    for _ in 1..depth {
        let mut header = vec![0x0a];
        encode_varint(reversed.len() as u64, &mut header);
        reversed.extend(header.iter().rev());
    }
    reversed.into_iter().rev().collect()
}

#[test]
fn json_is_compared_by_its_value() {
    let equals = |stored: &str, given| {
        decode(format!("[{stored}]").as_bytes()).field("[0]").expect("the element exists").equals(given)
    };
    for (stored, given) in [
        ("8081.0", "8081"),
        ("-0.050", "-5E-2"),
        ("0", "-0.0"),
        ("1200", "1.2e+3"),
        (r#"{"a":[1,"é"],"b":null}"#, r#"{ "b": null, "a": [1.0, "\u00e9"] }"#),
    ] {
        assert!(equals(stored, given), "{stored} {given}");
    }
    for (stored, given) in [
        ("9007199254740993", "9007199254740992"),
        ("10", "1"),
        ("1", "-1"),
        ("1", r#""1""#),
        ("[1,2]", "[2,1]"),
        ("[1]", "[1,2]"),
        (r#"{"a":1}"#, r#"{"b":1}"#),
        ("true", "false"),
    ] {
        assert!(!equals(stored, given), "{stored} {given}");
    }
}

#[test]
fn json_keeps_its_order_and_its_numbers() {
    let stored =
        zstd(&gzip(br#" {"z": 1.10, "a": [123456789012345678901234567890, {}, []], "s": "a\/\u00fc\\"} "#));
    let decoded = decode(&stored);
    assert_eq!(decoded.format_names(), "zstd, gzip, JSON");
    let expected = r#"{
  "z": 1.10,
  "a": [
    123456789012345678901234567890,
    {},
    []
  ],
  "s": "a/ü\\"
}"#;
    assert_eq!(decoded.text().as_deref(), Some(expected));
}

#[test]
fn a_path_names_keys_with_dots_and_array_indexes() {
    let stored = br#"{"m": {"a": 1, "a.b": {"c": [5, null]}, "ab": 2}, "n": 1, "n": 2}"#;
    for (path, expected) in
        [("m.a", "1"), (".m.ab", "2"), ("m.a.b.c.1", "null"), ("m.a.b.c", "[5,null]"), ("n", "2")]
    {
        assert_eq!(field(stored, path).as_deref(), Some(expected), "{path}");
    }
    for path in ["x", "m.a.x", "m.a.b.c.2", "m.a.b.c.10"] {
        assert_eq!(field(stored, path), None, "{path}");
    }
}

#[test]
fn protobuf_is_found_behind_the_header_of_hbase() {
    let stored = b"\xff\0\0\0\x04saltPBUF\x0a\x09\x0a\x04host\x10\x80\x7d\x18\x01\x18\x02\x52\x02\xff\xfe";
    assert_eq!(decode(stored).formats, [Format::HBase, Format::Protobuf]);
    assert_eq!(field(stored, "").as_deref(), Some(r#"{"1":{"1":"host","2":16000},"3":[1,2],"10":"0xfffe"}"#));
    // Without the header, this message would be text.
    let id = [&b"\xff\0\0\0\0PBUF\n "[..], &[b'a'; 32]].concat();
    assert_eq!(field(&id, "1"), Some(format!("\"{}\"", "a".repeat(32))));
}

#[test]
fn other_values_are_text_or_binary() {
    for text in ["", "hi", "42", "[section]\nkey = 1", "{broken", "\x1b[31mred\x1b[0m"] {
        assert!(matches!(decode(text.as_bytes()).content, Content::Text), "{text:?}");
    }
    for binary in [&b"\0\0\0\x01"[..], b"\xff\xff\xff\xff\xffPBUF", &[7; 100]] {
        assert!(matches!(decode(binary).content, Content::Binary), "{binary:?}");
    }
}

#[test]
fn mostly_text_is_text_in_any_encoding() {
    let properties = b"city=K\xf6ln\n".repeat(60);
    assert_eq!(decode(&gzip(&properties)).text().as_deref(), Some(&*"city=K\\xf6ln\n".repeat(60)));
    let cyrillic = b"\xcf\xf0\xe8\xe2\xe5\xf2 \xec\xe8\xf0";
    for text in [&b"Gr\xfc\xdfe"[..], cyrillic, b"\x1b[1mK\xf6ln am Rhein\x1b[0m", b"a C string\0"] {
        assert!(matches!(decode(text).content, Content::Text), "{text:?}");
    }
    for binary in [Vec::from_iter(0..=255), vec![0xff; 100]] {
        assert!(matches!(decode(&binary).content, Content::Binary), "{binary:?}");
    }
}

#[test]
fn json_has_no_raw_control_characters() {
    let stored = "[\"\\u001b\u{9b}\\u202e\"]";
    assert_eq!(field(stored.as_bytes(), "0").as_deref(), Some(r#""\u001b\u009b\u202e""#));
}

#[test]
fn each_limit_is_named() {
    let large = vec![b'a'; (1 << 20) + 1];
    assert_eq!(rejection(&gzip(&large)).to_string(), "its gzip data expands to more than the limit of 1 MiB");
    assert_eq!(rejection(&zstd(&large)), Error::TooLarge(Format::Zstd, 1 << 20));
    assert!(quorate_decode::value(&gzip(&large[1..]), 1 << 20).is_ok());
    assert_eq!(rejection(&(0..5).fold(Vec::new(), |inner, _| gzip(&inner))), Error::TooManyWrappers);
    assert_eq!(rejection(&[8, 1].repeat(100_001)), Error::TooManyFields);
    assert!(matches!(rejection(&gzip(b"truncated")[..15]), Error::Damaged(Format::Gzip, _)));

    let arrays = |depth| ("[".repeat(depth) + &"]".repeat(depth)).into_bytes();
    assert_eq!(decode(&arrays(DEPTH_MAX)).formats, [Format::Json]);
    assert_eq!(decode(&nested_messages(DEPTH_MAX)).formats, [Format::Protobuf]);
    for depth in [DEPTH_MAX + 1, 100_000] {
        assert_eq!(rejection(&arrays(depth)), Error::TooDeep(Format::Json));
        assert_eq!(rejection(&nested_messages(depth)), Error::TooDeep(Format::Protobuf));
    }
}

#[test]
fn only_valid_escapes_in_a_name_are_decoded() {
    assert_eq!(quorate_decode::name("tri%3A%2F%2Fh%C3%BC+"), "tri://hü+");
    assert_eq!(quorate_decode::name("/a b%21/c%21"), "/a b%21/c!");
    for name in ["100%", "%zz", "%ff%2F", "up 100%25"] {
        assert_eq!(quorate_decode::name(name), name);
    }
}
