//! The fuzz target for what applications store in nodes: the decoder, and the parser of the ZooKeeper sync.

use quorate_decode::Content;
use quorate_sources::zookeeper::Registration;
use serde_json::Value;

/// Decodes a value in all ways, and checks that JSON keeps its meaning.
pub fn value(data: &[u8]) {
    let _ = Registration::parse("source", data);
    quorate_decode::name(&String::from_utf8_lossy(data));
    let Ok(decoded) = quorate_decode::value(data, 1 << 20) else { return };
    let Content::Json(json) = &decoded.content else { return };
    let parse = |text: &[u8]| serde_json::from_slice::<Value>(text).ok();
    let compact = parse(json.compact().as_bytes());
    assert_eq!(parse(json.indented().as_bytes()), compact);
    if decoded.formats.last() == Some(&quorate_decode::Format::Json) {
        assert_eq!(parse(&decoded.payload), compact);
    }
    for path in ["", "0", "1.1", "payload.metadata.dubbo.endpoints"] {
        serde_json::to_string(&json.field(path)).expect("a field is valid JSON");
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let seeds: [&[u8]; 5] = [
        br#"{"address":"h","port":1,"sslPort":null,"payload":{"@class":"c","metadata":{"dubbo.endpoints":"[{\"port\":1,\"protocol\":\"tri\"}]"}}}"#,
        br#"[ [], {"a\u00fc\/": -1.5e3}, true ]"#,
        b"\xff\0\0\0\x01xPBUF\x0a\x06\x0a\x01h\x10\x80\x7d\x1d\0\0\0\0",
        b"\x1f\x8b\x08\0\0\0\0\0\0\x03\xab\xae\x05\0\x43\xbf\xa6\xa3\x02\0\0\0",
        b"\x28\xb5\x2f\xfd\x20\x02\x11\0\0{}",
    ];
    seeds.map(Vec::from).into()
}
