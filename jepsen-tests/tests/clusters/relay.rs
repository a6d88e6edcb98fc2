//! A TCP proxy that sits in front of a member and can delay the member's responses.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep, sleep_until};

/// Forwards connections to `target`. Runs until aborted.
pub fn relay(listener: TcpListener, target: String) -> JoinHandle<()> {
    spawn_local(async move {
        while let Ok((mut caller, _)) = listener.accept().await {
            let target = target.clone();
            spawn_local(async move {
                copy_bidirectional(&mut caller, &mut TcpStream::connect(target).await?).await
            });
        }
    })
}

/// Forwards connections to `target` like a network with this round trip and bandwidth. Runs until aborted.
pub fn slow_relay(
    listener: TcpListener,
    target: String,
    round_trip: Duration,
    bits_per_second: u32,
) -> JoinHandle<()> {
    let carry = move |mut source: OwnedReadHalf, mut sink: OwnedWriteHalf| async move {
        let (sender, mut in_transit) = mpsc::channel(1024);
        let read = async move {
            let (mut buffer, mut sent) = ([0; 4096], Instant::now());
            while let Ok(length @ 1..) = source.read(&mut buffer).await {
                sent = sent.max(Instant::now()) + Duration::from_secs(8 * length as u64) / bits_per_second;
                if sender.send((sent + round_trip / 2, buffer[..length].to_vec())).await.is_err() {
                    break;
                }
            }
            Ok(())
        };
        let write = async {
            while let Some((due, bytes)) = in_transit.recv().await {
                sleep_until(due).await;
                sink.write_all(&bytes).await?;
            }
            sink.shutdown().await
        };
        tokio::try_join!(read, write)
    };
    spawn_local(async move {
        while let Ok((caller, _)) = listener.accept().await {
            let target = target.clone();
            spawn_local(async move {
                sleep(round_trip).await;
                let (from_member, to_member) = TcpStream::connect(target).await?.into_split();
                let (from_client, to_client) = caller.into_split();
                tokio::try_join!(carry(from_client, to_member), carry(from_member, to_client))
            });
        }
    })
}
