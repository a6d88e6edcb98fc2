//! ANSI colours, enabled if the output is a terminal and NO_COLOR is not set.

use std::io::IsTerminal;

/// Applies colours to text if they are enabled for the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Style {
    colours: bool,
}

impl Style {
    /// Returns a style without colours.
    pub fn plain() -> Style {
        Style { colours: false }
    }

    pub fn of_stdout() -> Style {
        Style { colours: std::io::stdout().is_terminal() && colours_allowed() }
    }

    pub fn of_stderr() -> Style {
        Style { colours: std::io::stderr().is_terminal() && colours_allowed() }
    }

    pub fn has_colours(&self) -> bool {
        self.colours
    }

    pub fn bold(&self, text: &str) -> String {
        self.paint("1", text)
    }

    pub fn dim(&self, text: &str) -> String {
        self.paint("2", text)
    }

    pub fn good(&self, text: &str) -> String {
        self.paint("32", text)
    }

    pub fn warn(&self, text: &str) -> String {
        self.paint("33", text)
    }

    pub fn bad(&self, text: &str) -> String {
        self.paint("31", text)
    }

    /// Styles the name of a node that has children.
    pub fn parent(&self, text: &str) -> String {
        self.paint("1;34", text)
    }

    /// Styles the name of an ephemeral node.
    pub fn ephemeral(&self, text: &str) -> String {
        self.paint("35", text)
    }

    fn paint(&self, code: &str, text: &str) -> String {
        if self.colours && !text.is_empty() { format!("\x1b[{code}m{text}\x1b[0m") } else { text.into() }
    }
}

fn colours_allowed() -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    !is_set("NO_COLOR") && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}
