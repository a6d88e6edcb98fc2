//! Tests a running member whose files are deleted or replaced.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use quorate_testing::zookeeper::code::CREATE;

use crate::support::{Member, create, run};

#[test]
fn a_member_stops_if_its_directory_or_a_needed_file_is_deleted() {
    let members = ["", "log/log-0000000000000001.seg", "checkpoint", "founding"].map(|name| {
        let member = Member::start(&[]);
        run("rm", &["-r", member.data_dir().join(name).to_str().expect("a UTF-8 path")]);
        member
    });
    for member in members {
        member.wait_until("the member reports the loss", |member| member.log().contains("has lost files"));
        assert_eq!(member.wait_for_exit(), Some(1));
    }
}

#[test]
fn a_member_rewrites_a_log_segment_that_another_file_has_replaced() {
    check_repair(|copy, segment| std::fs::rename(copy, segment));
}

#[test]
fn a_member_rewrites_a_log_segment_that_an_older_copy_has_overwritten() {
    check_repair(|copy, segment| File::options().write(true).open(segment)?.write_all(&std::fs::read(copy)?));
}

fn check_repair(replace: fn(&Path, &Path) -> io::Result<()>) {
    let member = Member::start(&[]);
    let segment = member.data_dir().join("log/log-0000000000000001.seg");
    let copy = member.data_dir().join("copy");
    std::fs::copy(&segment, &copy).expect("copied");
    let (mut wire, _) = member.session();
    wire.send_request(1, CREATE, &create("/after-the-copy", b"", 0));
    assert_eq!(wire.receive().expect("a response").error, 0);
    replace(&copy, &segment).expect("replaced");
    member.wait_until("the member has repaired it", |member| {
        // A write of the member's own, right after the overwrite, would leave the gap to the next full verification.
        let _ = replace(&copy, &segment);
        member.log().contains("repaired damage from memory")
    });
    assert!(!segment.exists(), "only a checkpoint of all its entries lets a segment go");
}
