//! Runs blocking work on several threads.

use parking_lot::Mutex;

/// Runs each input on its own thread, and returns the results in order.
pub fn side_by_side<I: Send, T: Send>(
    inputs: impl IntoIterator<Item = I>,
    run: impl Fn(I) -> T + Sync,
) -> Vec<T> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(inputs.into_iter().map(|input| scope.spawn(|| run(input))));
        threads.into_iter().map(|thread| thread.join().expect("a run does not panic")).collect()
    })
}

/// Runs the inputs on `jobs` threads, each of which takes the next input when it is free.
pub fn for_each<I>(jobs: usize, inputs: impl Iterator<Item = I> + Send, run: impl Fn(I) + Sync) {
    let inputs = Mutex::new(inputs);
    side_by_side(0..jobs.max(1), |_| std::iter::from_fn(|| inputs.lock().next()).for_each(&run));
}
