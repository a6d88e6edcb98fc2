//! Sorts and limits the nodes that `ls` and `find` print. With a limit, memory does not grow with the tree.

use clap::{Args, ValueEnum};
use quorate_core::tree::znode::Stat;

use crate::output::Output;

#[derive(Args, Clone, Copy, Debug)]
pub struct RankingArguments {
    /// Sort the nodes. All orders but name put the largest or the newest first.
    #[arg(long, value_name = "ORDER", default_value = "name")]
    pub sort: Order,
    /// Reverse the order.
    #[arg(long)]
    reverse: bool,
    /// Print only this many nodes.
    #[arg(short = 'n', long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Order {
    Name,
    Size,
    Created,
    Modified,
    Children,
    Version,
}

/// Takes nodes in the order of their names, and returns those to print.
pub struct Ranking<T> {
    arguments: RankingArguments,
    limit: usize,
    count: usize,
    /// The candidates, each after its sort key and its position in the order of names.
    held: Vec<([i64; 2], usize, T)>,
}

impl<T> Ranking<T> {
    pub fn new(arguments: RankingArguments) -> Ranking<T> {
        let limit = arguments.limit.map_or(usize::MAX, |limit| limit as usize);
        Ranking { arguments, limit, count: 0, held: Vec::new() }
    }

    /// Returns `item` if it can be printed at once. A node without a `stat` is unreadable.
    pub fn offer(&mut self, stat: Option<&Stat>, item: T) -> Option<T> {
        self.count += 1;
        if self.is_streaming() {
            return (self.count <= self.limit).then_some(item);
        }
        self.held.push((stat.map_or([i64::MIN; 2], |stat| self.key(stat)), self.count, item));
        if self.held.len() / 2 >= self.limit {
            self.keep_best();
        }
        None
    }

    /// Returns whether further nodes cannot change the result.
    pub fn is_full(&self) -> bool {
        self.is_streaming() && self.has_more()
    }

    /// Returns the items that [`Ranking::offer`] has held back.
    pub fn finish(&mut self) -> impl Iterator<Item = T> {
        self.keep_best();
        self.held.drain(..).map(|(_, _, item)| item)
    }

    /// Returns whether the limit has left nodes out.
    pub fn has_more(&self) -> bool {
        self.count > self.limit
    }

    /// Says so if the limit has left nodes out.
    pub fn note_omitted(&self, output: &Output) {
        if self.has_more() {
            output.note("more nodes are not shown; see --limit");
        }
    }

    fn is_streaming(&self) -> bool {
        self.arguments.sort == Order::Name && !self.arguments.reverse
    }

    fn key(&self, stat: &Stat) -> [i64; 2] {
        // Many writes share a millisecond.
        match self.arguments.sort {
            Order::Created => [stat.ctime.0, stat.czxid.0.cast_signed()],
            Order::Modified => [stat.mtime.0, stat.mzxid.0.cast_signed()],
            Order::Size => [stat.data_length.into(), 0],
            Order::Children => [stat.num_children.into(), 0],
            Order::Version => [stat.version.into(), 0],
            Order::Name => [i64::MIN; 2],
        }
    }

    fn keep_best(&mut self) {
        self.held.sort_unstable_by(|one, other| other.0.cmp(&one.0).then(one.1.cmp(&other.1)));
        if self.arguments.reverse {
            self.held.reverse();
        }
        self.held.truncate(self.limit);
    }
}
