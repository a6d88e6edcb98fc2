//! Counts the unread data of a request stream against the client's memory budget.
//!
//! A handler may stop reading its stream, for example because the client does not read the responses. HTTP/2
//! then buffers up to a full receive window, without reporting how much. To measure this memory, a background
//! task reads ahead of the handler and counts the bytes that it buffers.
//!
//! Once the task has buffered [`READ_AHEAD_BYTES`], it stops reading, so that flow control slows the client.
//! It then also counts a full receive window, which HTTP/2 may now fill. If the budget is exhausted, the
//! stream fails and its buffers are freed.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Poll, ready};

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use http_body::Body as _;
use quorate_coordination::client_memory::Charge;
use quorate_runtime::tasks::TaskGuard;
use tokio::sync::mpsc;
use tonic::Status;
use tonic::body::Body;

use super::CheckedBody;
use super::messages::{Buffer, Message, Sink};
use crate::STREAM_WINDOW_BYTES;
use crate::caller::to_status;

/// How many bytes of a request stream are read ahead of its handler. Once this many are buffered, reading
/// pauses until the handler catches up.
const READ_AHEAD_BYTES: usize = 128 << 10;

type Sender = mpsc::Sender<Result<Message, Status>>;

/// Spawns a task that reads `body` ahead of the request handler, and returns a body that yields the same
/// data. Data that the handler has not read yet counts against the memory budget of `client`.
pub(super) fn read_ahead(body: Body, client: Charge) -> Body {
    let (sender, mut receiver) = mpsc::channel(1);
    let task = TaskGuard::spawn("read ahead", async move {
        if let Err(status) = forward(body, &sender, &client).await {
            // Sending fails only if the call has ended.
            drop(sender.send(Err(status)).await);
        }
    });
    // The charge of the data that was returned last, which the handler holds until it asks for more.
    let mut held: Option<Charge> = None;
    let data = stream::poll_fn(move |context| {
        let _ = &task;
        drop(held.take());
        let next: Option<Result<Message, Status>> = ready!(receiver.poll_recv(context));
        Poll::Ready(match next {
            Some(Ok(Message { bytes, charge })) => {
                held = Some(charge);
                Some(Ok(bytes))
            }
            Some(Err(status)) => Some(Err(status)),
            None => None,
        })
    });
    Body::new(CheckedBody(data.boxed()))
}

/// Passes the body's data to `sender`, until the body ends or fails.
async fn forward(mut body: Body, sender: &Sender, client: &Charge) -> Result<(), Status> {
    while let Some(bytes) = next_data(&mut body).await? {
        if let Ok(slot) = sender.try_reserve() {
            slot.send(Ok(Message { bytes, charge: client.another() }));
            continue;
        }
        // Copy the data, because a small frame would keep the connection's whole read buffer allocated.
        let (mut waiting, mut window) = (Buffer::new(READ_AHEAD_BYTES, client.another()), client.another());
        let (mut next, mut length) = (Ok(Some(bytes)), 0);
        let slot = loop {
            let Ok(Some(bytes)) = &next else { break sender.reserve().await };
            waiting.put(bytes).map_err(to_status)?;
            length += bytes.len();
            if length >= READ_AHEAD_BYTES {
                window.add(STREAM_WINDOW_BYTES as usize).map_err(to_status)?;
                break sender.reserve().await;
            }
            tokio::select! {
                biased;
                slot = sender.reserve() => break slot,
                data = next_data(&mut body) => next = data,
            }
        };
        let Ok(slot) = slot else { break };
        slot.send(Ok(waiting.finish()));
        if next?.is_none() {
            break;
        }
    }
    Ok(())
}

async fn next_data(body: &mut Body) -> Result<Option<Bytes>, Status> {
    let frame = poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await.transpose()?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_coordination::client_memory::RequestBudget;
    use tonic::Code;

    use super::*;

    /// Reads a body to its end.
    async fn read(mut body: Body) -> Result<Vec<u8>, Code> {
        let mut all = Vec::new();
        while let Some(bytes) = next_data(&mut body).await.map_err(|status| status.code())? {
            all.extend_from_slice(&bytes);
        }
        Ok(all)
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_that_is_not_read_is_charged_its_window() {
        // The client's share of 1.5 MiB is enough for one window.
        let budget = RequestBudget::new(2 << 20);
        let client = || budget.charge(Some(std::net::IpAddr::from([10, 0, 0, 1]).into()));
        let frames = |count: u8| (0..count).map(|number| vec![number; 16 << 10]);
        let mut unread = Vec::new();
        for count in [100, 100, 3] {
            let data = stream::iter(frames(count).map(|frame| Ok(Bytes::from(frame))));
            unread.push(read_ahead(Body::new(CheckedBody(data.boxed())), client()));
            // The paused clock advances only when the task has stopped reading.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        let sent = |count| Ok(frames(count).flatten().collect::<Vec<u8>>());
        for (body, expected) in unread.into_iter().zip([sent(100), Err(Code::ResourceExhausted), sent(3)]) {
            assert!(read(body).await == expected);
        }
        client().add(3 << 19).expect("everything was released");
    }
}
