//! Rewrites `--flag=true` and `--flag=false`, which `mc` accepts for every flag without a value.
//!
//! A flag that is false is removed. Were clap to take the value, it would count the flag as given when
//! it checks which flags require or exclude each other.

use std::ffi::OsString;

use clap::{Arg, Command, Id};

pub(crate) struct Rewritten {
    pub(crate) arguments: Vec<OsString>,
    /// The flags that were set to false, which also overrides their environment variables.
    pub(crate) unset: Vec<Id>,
}

/// `arguments` begin with the program. What is not understood is left for clap to refuse.
pub(crate) fn rewrite(arguments: Vec<OsString>, root: &Command) -> Rewritten {
    let mut words = arguments.into_iter();
    let mut kept = Vec::from_iter(words.next().map(|program| (program, None)));
    let (mut commands, mut unset) = (vec![root], Vec::new());
    while let Some(word) = words.next() {
        let text = word.to_string_lossy().into_owned();
        if text == "--" {
            kept.extend([word].into_iter().chain(&mut words).map(|word| (word, None)));
            break;
        }
        let (name, value) = text.split_once('=').map_or((&*text, None), |it| (it.0, Some(it.1)));
        let Some(flag) = find_flag(&commands, name) else {
            commands.extend(commands.last().copied().and_then(|it| it.find_subcommand(&word)));
            kept.push((word, None));
            continue;
        };
        let (takes_value, is_alone) =
            (flag.get_action().takes_values(), name.starts_with("--") || name.len() == 2);
        let id = is_alone.then(|| flag.get_id());
        match value.and_then(truth).filter(|_| is_alone && !takes_value) {
            Some(true) => kept.push((name.into(), id)),
            Some(false) => {
                kept.retain(|(_, earlier)| *earlier != id);
                unset.extend(id.cloned());
            }
            None => kept.push((word, id.filter(|_| value.is_none()))),
        }
        if takes_value && value.is_none() {
            kept.extend(words.next().map(|value| (value, None)));
        }
    }
    Rewritten { arguments: kept.into_iter().map(|(word, _)| word).collect(), unset }
}

/// The flag that `--name` or `-n` is, or that `-abn` ends with. The innermost command is the last.
fn find_flag<'a>(commands: &[&'a Command], word: &str) -> Option<&'a Arg> {
    let flags = || commands.iter().rev().flat_map(|command| command.get_arguments());
    if let Some(name) = word.strip_prefix("--") {
        let has_alias = |flag: &Arg| flag.get_all_aliases().is_some_and(|it| it.contains(&name));
        return flags().find(|flag| flag.get_long() == Some(name) || has_alias(flag));
    }
    let short = |letter| flags().find(|flag| flag.get_short() == Some(letter));
    let mut letters = word.strip_prefix('-')?.chars();
    let last = short(letters.next_back()?);
    // After a flag that takes a value, the letters are that value.
    letters.all(|it| short(it).is_some_and(|it| !it.get_action().takes_values())).then_some(last?)
}

fn truth(value: &str) -> Option<bool> {
    match value {
        "true" | "True" | "TRUE" | "t" | "T" | "1" => Some(true),
        "false" | "False" | "FALSE" | "f" | "F" | "0" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::client::Cli;

    fn rewritten(line: &str) -> String {
        let words = ["mc"].into_iter().chain(line.split(' ')).map(OsString::from).collect();
        rewrite(words, &Cli::command()).arguments[1..].join(" ".as_ref()).into_string().unwrap()
    }

    #[test]
    fn a_true_flag_loses_its_value_and_a_false_one_is_removed() {
        for (given, expected) in [
            ("--json=true rm -r=1 --force=False a", "--json rm -r a"),
            ("-q rm --fake -r a --dry-run=false --quiet=0", "rm -r a"),
            ("rm --force=false --force a", "rm --force a"),
            ("-qC ls rm --force=t a", "-qC ls rm --force a"),
            ("-Cq rm --force=t a", "-Cq rm --force a"),
        ] {
            assert_eq!(rewritten(given), expected);
        }
    }

    #[test]
    fn values_and_unknown_flags_are_unchanged() {
        for line in [
            "rm --force=perhaps --force= --unknown=false a",
            "ls --force=false a",
            "rm -- --force=true",
            "find --name=false a",
            "admin accesskey create a --secret-key --json=true",
        ] {
            assert_eq!(rewritten(line), line);
        }
    }

    #[test]
    fn every_flag_without_a_value_takes_true_and_false() {
        let mut pending = vec![(String::new(), Cli::command())];
        while let Some((line, command)) = pending.pop() {
            let switches = command.get_arguments().filter(|it| !it.get_action().takes_values());
            for name in switches.filter_map(Arg::get_long) {
                assert_eq!(rewritten(&format!("{line}--{name}=true")), format!("{line}--{name}"));
                assert_eq!(rewritten(&format!("{line}--{name}=false a")), format!("{line}a"));
            }
            let inner = command.get_subcommands();
            pending.extend(inner.map(|it| (format!("{line}{} ", it.get_name()), it.clone())));
        }
    }
}
