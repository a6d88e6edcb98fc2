//! A TCP proxy that sits in front of a member and can delay the member's responses.

use std::time::Duration;

use tokio::io::copy;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

/// Forwards connections to `target`, and delays the start of each response stream by `delay`. Runs until
/// aborted.
pub fn relay(listener: TcpListener, target: String, delay: Duration) -> JoinHandle<()> {
    spawn_local(async move {
        while let Ok((caller, _)) = listener.accept().await {
            let target = target.clone();
            spawn_local(async move {
                let member = TcpStream::connect(target).await?;
                let (mut from_client, mut to_client) = caller.into_split();
                let (mut from_member, mut to_member) = member.into_split();
                let back = async {
                    sleep(delay).await;
                    copy(&mut from_member, &mut to_client).await
                };
                tokio::try_join!(copy(&mut from_client, &mut to_member), back)
            });
        }
    })
}
