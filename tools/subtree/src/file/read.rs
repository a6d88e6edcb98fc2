//! Reads a subtree file as a tree.

use std::io::{Read, Seek};

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use quorate_core::error::Error;
use quorate_core::tree::path::is_within;

use super::scanner::{Problem, Scanner};
use super::text::Text;
use crate::{Failure, Listed, Node, Nodes, Tree, order};

/// A valid subtree file, with its root at a path. Each scan reads the file again.
#[derive(Debug)]
pub struct SubtreeFile<R> {
    file: Mutex<R>,
    /// What errors call the file.
    name: String,
    top: String,
    has_kinds: bool,
    /// The nodes that follow a later one in the file, as after an edit. Only these are kept in memory.
    misplaced: Listed,
    count: u64,
    has_counters: bool,
}

impl<R: Read + Seek + Send> SubtreeFile<R> {
    /// Checks the whole file, and places its root at `top`.
    ///
    /// # Errors
    /// `BadArguments`, with the name and the line.
    pub fn open(file: R, name: &str, top: &str) -> Result<Self, Error> {
        let (file, name, top) = (Mutex::new(file), name.to_owned(), top.to_owned());
        let mut opened = SubtreeFile {
            file,
            name,
            top,
            has_kinds: false,
            misplaced: Listed::default(),
            count: 0,
            has_counters: false,
        };
        opened.check().map_err(|problem| opened.error(problem))?;
        Ok(opened)
    }

    /// Returns the path of the subtree's root.
    pub fn top(&self) -> &str {
        &self.top
    }

    /// Returns the number of entries.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns whether any entry has counters.
    pub fn has_counters(&self) -> bool {
        self.has_counters
    }

    /// Returns whether the file tells containers and TTL nodes from persistent ones.
    pub fn has_kinds(&self) -> bool {
        self.has_kinds
    }

    fn check(&mut self) -> Result<(), Problem> {
        let (mut scanner, mut last, mut misplaced) = (Scanner::new(Text::new(&self.file)), None, Vec::new());
        while let Some(node) = self.next(&mut scanner)? {
            self.count += 1;
            self.has_counters |= node.has_counters;
            if !is_in_order(&mut last, &node) {
                misplaced.push(node);
            }
        }
        if self.count == 0 {
            return Err(scanner.problem("the file has no nodes"));
        }
        // The header may follow the nodes.
        self.has_kinds = scanner.header.format.is_some() && scanner.header.kinds != Some(false);
        if misplaced.is_empty() {
            return Ok(());
        }
        misplaced.iter_mut().for_each(|node| node.has_kind |= self.has_kinds);
        self.misplaced = Listed::new(misplaced);
        let mut previous = None::<Node>;
        for node in self.sorted() {
            let node = node?;
            if let Some(first) = previous.filter(|previous| previous.path() == node.path()) {
                let [first, line] = [first.line, node.line].map(Option::unwrap_or_default);
                return Err(Problem { line, text: format!("{} is also at line {first}", node.path()) });
            }
            previous = Some(node);
        }
        Ok(())
    }

    fn next(&self, scanner: &mut Scanner<'_, R>) -> Result<Option<Node>, Problem> {
        let Some((entry, line)) = scanner.next()? else { return Ok(None) };
        let node = entry.into_node(&self.top, self.has_kinds).map_err(|text| Problem { line, text })?;
        Ok(Some(Node { line: Some(line), ..node }))
    }

    /// Returns all nodes in tree order.
    fn sorted(&self) -> impl Iterator<Item = Result<Node, Problem>> + Send {
        let (mut scanner, mut last) = (Scanner::new(Text::new(&self.file)), None);
        let mut placed = std::iter::from_fn(move || self.next(&mut scanner).transpose())
            .filter(move |node| !node.as_ref().is_ok_and(|node| !is_in_order(&mut last, node)))
            .peekable();
        let mut misplaced = self.misplaced.within("/").iter().peekable();
        std::iter::from_fn(move || {
            let is_next = |node: &&Node| match placed.peek() {
                Some(Ok(placed)) => order(node.path(), placed.path()).is_lt(),
                Some(Err(_)) => false,
                None => true,
            };
            misplaced.next_if(is_next).cloned().map(Ok).or_else(|| placed.next())
        })
    }

    fn error(&self, Problem { line, text }: Problem) -> Error {
        Error::bad_arguments(format!("{}, line {line}: {text}", self.name))
    }
}

/// Returns whether `node` comes after the path `last`, and then makes it the last.
fn is_in_order(last: &mut Option<String>, node: &Node) -> bool {
    let is_later = last.as_ref().is_none_or(|last| order(last, node.path()).is_lt());
    if is_later {
        *last = Some(node.path().to_owned());
    }
    is_later
}

impl<E: Failure, R: Read + Seek + Send> Tree<E> for SubtreeFile<R> {
    fn scan(&self, top: &str) -> Nodes<'_, E> {
        let top = top.to_owned();
        let nodes =
            self.sorted().filter(move |node| !node.as_ref().is_ok_and(|node| !is_within(node.path(), &top)));
        stream::iter(nodes.map(|node| node.map_err(|problem| self.error(problem).into()))).boxed()
    }
}
