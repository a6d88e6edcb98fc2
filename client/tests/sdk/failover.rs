//! Tests that the SDK's timeouts do not discard the responses of a slow cluster.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate::failover::{CallError, Failover, Retry, Timeouts};
use quorate::{Client, ErrorKind, Rejection};
use quorate_proto::convert::status_from_error;
use tokio::time::{Instant, sleep, sleep_until};

use crate::support::Fake;

const SECOND: Duration = Duration::from_secs(1);

/// Returns a connected failover with two endpoints.
async fn failover(fake: &Fake) -> Failover {
    let builder = Client::builder().endpoints([fake.address.clone(), fake.address.clone()]);
    let mut failover = builder.failover().expect("valid endpoints");
    failover.connection(60 * SECOND).await.expect("the fake responds");
    failover
}

#[tokio::test]
async fn a_session_opens_although_every_handshake_is_overdue() {
    let fake = Fake::start().await;
    fake.member.faults.connect_delay_ms.store(3500, Ordering::SeqCst);
    fake.client().await.close().await.expect("the session works");
}

#[tokio::test]
async fn an_overdue_write_stays_at_a_current_member_and_an_overdue_read_moves() {
    let fake = Fake::start().await;
    let timeouts = Timeouts { total: 60 * SECOND, attempt: SECOND / 10 };
    for (retry, first_takes, expected) in [(Retry::IdempotentWrite, SECOND, 1), (Retry::Read, 60 * SECOND, 2)]
    {
        let mut attempts = 0;
        let send = async |_| {
            attempts += 1;
            if attempts == 1 {
                sleep(first_takes).await;
            }
            Ok(attempts)
        };
        assert_eq!(failover(&fake).await.call(retry, timeouts, send).await, Ok(expected));
    }
}

#[tokio::test]
async fn a_rejection_stays_definite_if_its_retry_outlasts_the_deadline() {
    let fake = Fake::start().await;
    let mut failover = failover(&fake).await;
    let rejection = Rejection::new(ErrorKind::Overloaded, "the disk is full");
    let mut responses = [SECOND, 5 * SECOND / 2].map(|after| Instant::now() + after).into_iter();
    let send = async |_| {
        sleep_until(responses.next().expect("no attempt starts after the deadline")).await;
        Err::<(), _>(status_from_error(&rejection))
    };
    let result = failover.call(Retry::Write, Timeouts::new(2 * SECOND), send).await;
    assert_eq!(result, Err(CallError::Failed(rejection)));
}
