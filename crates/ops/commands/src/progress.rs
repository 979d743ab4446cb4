//! Shows the progress of a command on a terminal.

use std::io::{IsTerminal, Write, stderr};

/// A line on standard error that is updated in place, if that is a terminal.
#[derive(Debug, Default)]
pub struct ProgressLine {
    width: usize,
}

impl ProgressLine {
    /// Replaces the line's text.
    pub fn show_text(&mut self, text: &str) {
        if stderr().is_terminal() {
            write(&format!("\r{text:<0$}", self.width));
            self.width = text.chars().count();
        }
    }

    /// Replaces the line by a message that stays, also without a terminal.
    pub fn say(&mut self, message: &str) {
        self.clear();
        write(&format!("{message}\n"));
    }

    /// Erases the line.
    pub fn clear(&mut self) {
        if self.width > 0 {
            write(&format!("\r{}\r", " ".repeat(self.width)));
        }
    }
}

/// Ignores errors, so that they can't fail the command.
fn write(text: &str) {
    let mut out = stderr();
    drop(out.write_all(text.as_bytes()).and_then(|()| out.flush()));
}
