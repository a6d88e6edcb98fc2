//! A TCP proxy in front of a member that can delay responses.

use std::time::Duration;

use tokio::io::copy;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

/// Forwards connections to `target`, and delays the start of each response stream by `held`. Runs until
/// aborted.
pub fn relay(listener: TcpListener, target: String, held: Duration) -> JoinHandle<()> {
    spawn_local(async move {
        while let Ok((caller, _)) = listener.accept().await {
            let target = target.clone();
            spawn_local(async move {
                let member = TcpStream::connect(target).await?;
                let (mut asked, mut answer) = caller.into_split();
                let (mut answered, mut ask) = member.into_split();
                let back = async {
                    sleep(held).await;
                    copy(&mut answered, &mut answer).await
                };
                tokio::try_join!(copy(&mut asked, &mut ask), back)
            });
        }
    })
}
