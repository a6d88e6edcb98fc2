//! A TCP relay that delays data in both directions without limiting throughput.
//!
//! Unlike netem, it needs neither privileges nor a kernel module. It uses threads, because tokio's timers have
//! a resolution of 1 ms.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::failure::Outcome;

const CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of delayed chunks per direction. Beyond it, the relay stops reading.
const CHUNKS_MAX: usize = 256;

/// A running relay. Dropping it waits until its connections are closed, so stop the members first.
pub(super) struct Relay {
    address: SocketAddr,
    is_stopping: Arc<AtomicBool>,
    acceptor: Option<JoinHandle<()>>,
}

impl Relay {
    /// Forwards connections from `listen` to `target`, with `delay` in each direction.
    pub(super) fn start(listen: &str, target: String, delay: Duration) -> Outcome<Relay> {
        let listener = TcpListener::bind(listen)?;
        let address = listener.local_addr()?;
        let is_stopping = Arc::new(AtomicBool::new(false));
        let stop = is_stopping.clone();
        let acceptor = thread::spawn(move || {
            thread::scope(|scope| {
                for client in listener.incoming().take_while(|_| !stop.load(Ordering::SeqCst)).flatten() {
                    // If the target is not listening yet, close the connection. The member reconnects.
                    let Ok(server) = TcpStream::connect(&target) else { continue };
                    scope.spawn(move || {
                        thread::scope(|scope| {
                            scope.spawn(|| forward(&client, &server, delay));
                            forward(&server, &client, delay);
                        });
                    });
                }
            });
        });
        Ok(Relay { address, is_stopping, acceptor: Some(acceptor) })
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        // A connection wakes the acceptor, which then sees the flag.
        if TcpStream::connect(self.address).is_ok()
            && let Some(acceptor) = self.acceptor.take()
        {
            let _ = acceptor.join();
        }
    }
}

/// Writes each chunk to `to` once `delay` has passed since it was read, until either side closes.
fn forward(mut from: &TcpStream, mut to: &TcpStream, delay: Duration) {
    // This fails only on a closed socket, which the first write detects.
    let _ = to.set_nodelay(true);
    let (queue, delayed) = sync_channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
    thread::scope(|scope| {
        scope.spawn(move || {
            for (due, chunk) in delayed {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                if to.write_all(&chunk).is_err() {
                    break;
                }
            }
            // This also ends the read in the opposite direction.
            let _ = to.shutdown(Shutdown::Both);
        });
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if queue.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
        drop(queue);
    });
}
