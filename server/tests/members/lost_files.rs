//! Tests a running member whose files are deleted.

use crate::support::{Member, run};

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
