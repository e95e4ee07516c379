//! Groups the commands in the help of `basalt` and `mc` by task. clap lists them under one heading.

use std::fmt::Write as _;

use clap::Command;

/// Each heading, and its commands in their order.
const GROUPS: [(&str, &str); 5] = [
    ("Run a server", "server doctor ready bench"),
    ("Work with data", "alias mb rb ls find stat du cat pipe cp mv mirror diff rm tag share"),
    ("Configure buckets", "anonymous version quota training ilm event"),
    ("Administer a deployment", "admin minio check-defaults"),
    ("Back up and recover", "backup restore replace inspect export give-up-set"),
];
/// For the commands that [`GROUPS`] does not name.
const OTHERS: &str = "Other commands";
const HELP: (&str, &str) = ("help", "Print this text, or the help of a command");

/// `command` must have all its subcommands.
pub(crate) fn grouped(command: Command) -> Command {
    let shown = command.get_subcommands().filter(|it| !it.is_hide_set());
    let about = |it: &Command| it.get_about().map(ToString::to_string).unwrap_or_default();
    let mut rows = Vec::from_iter(shown.map(|it| (it.get_name(), about(it))));
    rows.push((HELP.0, HELP.1.to_owned()));
    // Without `server`, its group would put `ready` ahead of the data commands.
    let groups = &GROUPS[usize::from(command.find_subcommand("server").is_none())..];
    let place = |name: &str| {
        let within = |names: &str| names.split(' ').position(|it| it == name);
        let mut places = groups.iter().enumerate();
        let found = places.find_map(|(at, (heading, names))| Some((at, within(names)?, *heading)));
        found.unwrap_or((groups.len(), 0, OTHERS))
    };
    rows.sort_by_cached_key(|(name, _)| place(name));

    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let (header, literal) = (command.get_styles().get_header(), command.get_styles().get_literal());
    let (mut template, mut last) = ("{about}\n\n{usage-heading} {usage}\n".to_owned(), "");
    for (name, about) in rows {
        let (.., heading) = place(name);
        if std::mem::replace(&mut last, heading) != heading {
            let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        }
        let _ = writeln!(template, "  {literal}{name:width$}{literal:#}  {about}");
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}");
    command.help_template(template)
}

#[cfg(test)]
mod tests {
    use crate::cli::{HELP_COLUMNS, command};

    #[test]
    fn every_command_has_a_group_and_fits_the_width() {
        let help = command().render_help().to_string();
        assert!(help.lines().all(|line| line.chars().count() <= HELP_COLUMNS), "{help}");
        let others = help.split("\n\n").find(|it| it.starts_with(super::OTHERS)).unwrap();
        let others = others.lines().skip(1).filter_map(|line| line.split_whitespace().next());
        assert_eq!(Vec::from_iter(others), ["completion", "help"]);
    }
}
