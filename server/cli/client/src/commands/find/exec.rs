//! Runs the command of `find --exec`, and keeps names from becoming flags or code.
//!
//! The command is split into arguments before names are filled in, and no shell reads it. It may start
//! a shell or another interpreter itself, whose quoting is unknown here. So an argument that may be
//! code takes only names that mean the same everywhere.

use std::process::{Command, Stdio};

use super::template::Template;
use super::walk::Found;
use crate::error::{Context, Error, Result};
use crate::session::Session;

/// Some programs take `+COMMAND`, or read further arguments from `@FILE`.
const FLAG_MARKS: [char; 3] = ['-', '+', '@'];
/// Programs that run the argument after `-c`.
const SHELLS: [&str; 10] =
    ["ash", "bash", "csh", "dash", "fish", "flock", "ksh", "sh", "tcsh", "zsh"];
/// Programs that pass all their arguments to a shell.
const SHELL_CALLERS: [&str; 7] = ["eval", "parallel", "runuser", "script", "ssh", "su", "watch"];

#[derive(Clone, Debug)]
pub(super) struct Exec {
    program: String,
    arguments: Vec<Argument>,
}

#[derive(Clone, Debug)]
struct Argument {
    template: Template,
    may_be_code: bool,
}

impl Exec {
    pub(super) fn parse(text: &str) -> std::result::Result<Self, &'static str> {
        let words = shlex::split(text).ok_or("expected a closing quote")?;
        let program = words.first().ok_or("expected a command")?.clone();
        if Template::from(&*program).has_placeholder() {
            return Err("expected a program whose name has no placeholder");
        }
        let argument = |at: usize| {
            let template = Template::from(&*words[at]);
            let may_be_code = !template.text().all(is_plain) || is_for_shell(&words[..at]);
            Argument { template, may_be_code }
        };
        Ok(Self { program, arguments: (1..words.len()).map(argument).collect() })
    }

    pub(super) fn templates(&self) -> impl Iterator<Item = &Template> {
        self.arguments.iter().map(|argument| &argument.template)
    }

    /// A refused name is reported and skipped. A command that fails ends the search.
    pub(super) fn run(&self, session: &Session, found: &Found) -> Result<()> {
        let what = || format!("`{}` failed for `{}`", self.program, found.path);
        let arguments = self.fill(found).context(|| format!("skipped `{}`", found.path));
        let Some(arguments) = session.output.check(arguments) else { return Ok(()) };
        let status = Command::new(&self.program).args(arguments).stdin(Stdio::null()).status();
        match status.context(what)? {
            status if status.success() => Ok(()),
            status => Err(Error::new(status, "correct the command; later matches were left out")),
        }
        .context(what)
    }

    fn fill(&self, found: &Found) -> Result<Vec<String>> {
        let fill = |Argument { template, may_be_code }: &Argument| {
            if *may_be_code && !template.names(found).all(|name| name.chars().all(is_plain)) {
                return Err(Error::new(
                    "its name has spaces or punctuation, and would be part of what may be a script",
                    "pass the name as an argument of its own: sh -c 'COMMAND \"$1\"' sh {}",
                ));
            }
            let filled = template.fill(found);
            let is_flag = template.begins_with_placeholder() && filled.starts_with(FLAG_MARKS)
                || *may_be_code && template.names(found).any(|name| name.starts_with(FLAG_MARKS));
            match is_flag {
                true => Err(Error::new(
                    "its name or version begins with -, + or @, and could be read as a flag",
                    "write {}, ./{base} or --flag={version} as an argument of its own",
                )),
                false => Ok(filled),
            }
        };
        self.arguments.iter().map(fill).collect()
    }
}

/// Whether a shell gives the character no meaning, with or without quotes.
fn is_plain(character: char) -> bool {
    character.is_alphanumeric() || "-_./+=:,@%".contains(character)
}

/// Whether a known program passes the argument after `before` to a shell, however plain it looks.
fn is_for_shell(before: &[String]) -> bool {
    let is_in =
        |list: &[&str], word: &str| word.rsplit('/').next().is_some_and(|it| list.contains(&it));
    let mut flags = before.iter().rev().take_while(|word| word.starts_with('-'));
    before.iter().any(|word| is_in(&SHELL_CALLERS, word))
        || before.iter().any(|word| is_in(&SHELLS, word)) && flags.any(|flag| flag.contains('c'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(command: &str, base: &str) -> Option<Vec<String>> {
        let found = Found { path: format!("s/b/{base}"), ..Found::default() };
        Exec::parse(command).unwrap().fill(&found).ok()
    }

    #[test]
    fn a_name_stays_one_argument() {
        let name = "a b'\"$(c);\n";
        assert_eq!(
            arguments("cp {} 'out/{base}'", name).unwrap(),
            [format!("s/b/{name}"), format!("out/{name}")]
        );
        assert_eq!(arguments("sh -c 'cat \"$1\"' sh {base}", name).unwrap()[3], name);
        assert_eq!(arguments("wc -c ./{base}", "-a b").unwrap(), ["-c", "./-a b"]);
    }

    #[test]
    fn a_name_becomes_neither_a_flag_nor_code() {
        for name in ["-r", "+q", "@file"] {
            assert_eq!(arguments("rm {version}{base}", name), None, "{name}");
        }
        for command in [
            "sh -c 'echo {base}'",
            "sh -c 'echo {\"base\"}'",
            "env /bin/bash -ec -- {base}",
            "ssh host echo {base}",
            "python3 -c 'print(\"{base}\")'",
        ] {
            assert!(arguments(command, "día-1_a.txt").is_some(), "{command}");
            for name in ["a b", "a;b", "$a", "`a`", "a'", "a\"", "a\nb", "*", "a\\", "-a"] {
                assert_eq!(arguments(command, name), None, "{command} {name}");
            }
        }
        for command in ["", "{} a", "./{base}", "echo 'a"] {
            assert!(Exec::parse(command).is_err(), "{command}");
        }
    }
}
