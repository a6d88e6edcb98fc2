//! Parses and runs scenario script files. A file consists of comments and blocks. Each block has one or more
//! commands, a `---` line, and then the expected output, which ends at the next empty line.

use std::fmt::Write as _;

use quorate_core::cluster::version::NEWEST_VERSION;

use super::world::World;

const UPGRADE: &str = "leader upgrade version=";

/// A parsed script file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    blocks: Vec<Block>,
    /// Comments after the last block.
    tail: Vec<String>,
}

/// A group of commands and their output.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Block {
    /// The line number of the first command.
    line: usize,
    /// The comments, commands and empty lines before `---`, verbatim.
    input: Vec<String>,
    output: Vec<String>,
}

impl Script {
    /// Parses the text of a script file.
    pub fn parse(text: &str) -> Result<Script, String> {
        let (mut blocks, mut input) = (Vec::new(), Vec::new());
        let mut lines = text.lines().enumerate();
        while let Some((index, line)) = lines.next() {
            if line != "---" {
                input.push(line.to_owned());
                continue;
            }
            if !input.iter().any(|line| is_command(line)) {
                return Err(format!(
                    "line {}: the `---` separator is not preceded by any command",
                    index + 1
                ));
            }
            let output: Vec<String> =
                lines.by_ref().map(|(_, line)| line.to_owned()).take_while(|line| !line.is_empty()).collect();
            let before = input.iter().rev().take_while(|line| is_command(line)).count();
            blocks.push(Block { line: index + 1 - before, input: std::mem::take(&mut input), output });
        }
        if let Some(command) = input.iter().find(|line| is_command(line)) {
            return Err(format!("the command {command:?} is not followed by a `---` separator"));
        }
        while input.last().is_some_and(|line| line.is_empty()) {
            input.pop();
        }
        Ok(Script { blocks, tail: input })
    }

    /// Returns the sections of the specification, docs/reference/semantics.md, that this script tests. The script lists
    /// their headings in its opening comment, as in `# docs/reference/semantics.md: Sequential names`.
    pub fn headings(&self) -> Vec<String> {
        let comments = self.blocks.first().map_or(&[][..], |block| &block.input);
        comments
            .iter()
            .filter_map(|line| line.strip_prefix("# docs/reference/semantics.md: "))
            .flat_map(|list| list.split(','))
            .map(|heading| heading.trim().to_owned())
            .collect()
    }

    /// Returns the script for a cluster at the newest version. Its last upgrade goes to that version. A script without
    /// an upgrade gets one as its first command, which takes no zxid.
    pub fn at_newest_version(&self) -> Script {
        let mut script = self.clone();
        let upgrade = format!("{UPGRADE}{NEWEST_VERSION}");
        let mut lines = script.blocks.iter_mut().flat_map(|block| &mut block.input);
        if let Some(line) = lines.rfind(|line| line.starts_with(UPGRADE)) {
            *line =
                upgrade + line[UPGRADE.len()..].trim_start_matches(|letter: char| letter.is_ascii_digit());
        } else {
            let input = vec![format!("{upgrade} cluster=7")];
            script.blocks.insert(0, Block { line: 0, input, output: vec!["leader: done zxid=0".into()] });
        }
        script
    }

    /// Runs the script's commands against the state and clients in `world`. Returns a copy of the script in
    /// which the actual output replaces the expected output.
    pub fn play(&self, world: &mut World) -> Script {
        let mut played = self.clone();
        for block in &mut played.blocks {
            for command in block.input.iter().filter(|line| is_command(line)) {
                world.run(command);
            }
            block.output = world.take_output();
        }
        played
    }

    /// Returns a diff of the first block whose output differs in `played`, or `None` if all blocks match.
    pub fn difference(&self, played: &Script) -> Option<String> {
        let (expected, got) =
            self.blocks.iter().zip(&played.blocks).find(|(expected, got)| expected.output != got.output)?;
        let commands: Vec<&String> = expected.input.iter().filter(|line| is_command(line)).collect();
        let mut text = format!("{}:\n", expected.line);
        for command in commands {
            let _ = writeln!(text, "    {command}");
        }
        text.push_str("  expected\n");
        for line in &expected.output {
            let mark = if got.output.contains(line) { ' ' } else { '-' };
            let _ = writeln!(text, "  {mark} {line}");
        }
        text.push_str("  got\n");
        for line in &got.output {
            let mark = if expected.output.contains(line) { ' ' } else { '+' };
            let _ = writeln!(text, "  {mark} {line}");
        }
        Some(text)
    }

    /// Formats the script as the text of a script file.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for block in &self.blocks {
            for line in block.input.iter().map(String::as_str).chain(["---"]) {
                let _ = writeln!(text, "{line}");
            }
            for line in &block.output {
                let _ = writeln!(text, "{line}");
            }
            text.push('\n');
        }
        for line in &self.tail {
            let _ = writeln!(text, "{line}");
        }
        let length = text.trim_end().len();
        text.truncate(length);
        text.push('\n');
        text
    }
}

fn is_command(line: &str) -> bool {
    !line.trim().is_empty() && !line.starts_with('#')
}
