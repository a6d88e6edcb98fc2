//! Measures the limit of a single replicated write: three threads that only send, write and sync, and a client
//! that waits for each write.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::cluster::MEMBERS;
use crate::failure::Outcome;
use crate::workloads::{Recorder, Stats, histogram, micros};

/// A write or its acknowledgement. It starts with the write's number, and number 0 ends a thread.
type Message = [u8; 100];

/// The size of each member's preallocated log, which is overwritten from the start when it is full.
const LOG_BYTES: usize = 16 << 20;
/// A thread fails after waiting this long for a message, which means that another one has failed.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn run(duration: Duration) -> Outcome<Stats> {
    let dir = tempfile::Builder::new().prefix("quorate-bench-").tempdir()?;
    let (client, sockets) = (bind()?, (0..MEMBERS).map(|_| bind()).collect::<io::Result<Vec<_>>>()?);
    let addresses = sockets.iter().map(UdpSocket::local_addr).collect::<io::Result<Vec<_>>>()?;
    client.connect(addresses[0])?;
    std::thread::scope(|scope| {
        let members = Vec::from_iter(sockets.iter().enumerate().map(|(index, socket)| {
            let followers = if index == 0 { &addresses[1..] } else { &[] };
            let log = dir.path().join(index.to_string());
            scope.spawn(move || serve(socket, followers, &log))
        }));
        let stats = measure(&client, duration);
        client.send(&message(0))?;
        for member in members {
            member.join().map_err(|_| "a thread of the baseline panicked")??;
        }
        stats
    })
}

fn measure(client: &UdpSocket, duration: Duration) -> Outcome<Stats> {
    let write = |number| client.send(&message(number)).and_then(|_| client.recv(&mut message(0)));
    // The first write waits for the preallocation.
    write(1)?;
    let (recorder, mut times, mut count) = (Recorder::start(&[]), histogram(), 0);
    while recorder.started().elapsed() < duration {
        let started = Instant::now();
        count += 1;
        write(1 + count)?;
        times.record(micros(started.elapsed()))?;
    }
    Ok(recorder.finish("replicated write, one at a time", count).with_times(&times))
}

/// Passes each write to the `followers`, syncs it, and acknowledges it once one of them has done so too.
fn serve(socket: &UdpSocket, followers: &[SocketAddr], log: &Path) -> io::Result<()> {
    std::fs::write(log, vec![0; LOG_BYTES])?;
    let log = std::fs::File::options().write(true).open(log)?;
    log.sync_all()?;
    let (mut write, mut acknowledgement, mut offset) = (message(0), message(0), 0);
    loop {
        let (_, sender) = socket.recv_from(&mut write)?;
        if followers.contains(&sender) {
            continue; // the slower follower's acknowledgement
        }
        for follower in followers {
            socket.send_to(&write, follower)?;
        }
        if write == message(0) {
            return Ok(());
        }
        log.write_all_at(&write, offset as u64)?;
        log.sync_data()?;
        offset = (offset + write.len()) % (LOG_BYTES - write.len());
        while !followers.is_empty() && acknowledgement != write {
            socket.recv(&mut acknowledgement)?;
        }
        socket.send_to(&write, sender)?;
    }
}

fn bind() -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    socket.set_read_timeout(Some(RECEIVE_TIMEOUT))?;
    Ok(socket)
}

fn message(number: u64) -> Message {
    let mut message = [0; _];
    message[..8].copy_from_slice(&number.to_le_bytes());
    message
}
