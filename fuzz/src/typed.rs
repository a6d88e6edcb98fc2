//! Fuzz targets for user input: transaction files, configuration and command-line values.

use quorate_cli::parsers;
use quorate_coordination::check_targets::CheckTargets;
use quorate_in_place::zoo_cfg;
use quorate_transport::security::member_names::MemberNames;

const TRANSACTIONS: [&str; 2] = [
    "# a\ncreate /a 'b c'\nset /a \"x\\n\"\nguard absent /b\nguard lock /l 7\ndelete /a\n",
    "create /a -s --ttl 30s --acl ip:10.0.0.0/8:rw\ncheck /a --version -1\n",
];

/// Feeds the input to the parser of `quorate txn` files, after decoding it from any supported text encoding.
/// Also feeds it to the parsers of several command-line values, such as backup names.
pub fn transaction(data: &[u8]) {
    let text =
        quorate_core::text::decode(data).unwrap_or_else(|_| String::from_utf8_lossy(data).into_owned());
    // Replace `@`, because `@FILE` would make the parser read a local file.
    parsers::is_transaction(&text.replace('@', "a"));
    parsers::is_restore_point(&text);
    parsers::is_backup_name(&text);
    let _ = CheckTargets::parse(&text);
    let _ = MemberNames::parse(&text);
}

pub fn transactions() -> Vec<Vec<u8>> {
    let values = ["2030-01-02T03:04:05Z", "entries-1-2-3.qlog", "10.0.0.0/8, fe80::/10", "*.quorate.svc"];
    let wide = "\u{feff}delete /a\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    TRANSACTIONS.into_iter().chain(values).map(Vec::from).chain([wide]).collect()
}

/// Parses the input as a ZooKeeper `zoo.cfg` file.
pub fn settings(data: &[u8]) {
    let _ = zoo_cfg::parse(&String::from_utf8_lossy(data), |_| Ok(String::new()));
}

pub fn zoo_cfg() -> Vec<Vec<u8>> {
    vec![
        "tickTime=2000\ndataDir=/d\nclientPort=2181\nserver.1=a:2888:3888\nserver.2=b:2888:3888;2181\n"
            .into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_of_transactions_are_well_formed() {
        assert_eq!(TRANSACTIONS.map(parsers::is_transaction), [true; 2]);
    }
}
