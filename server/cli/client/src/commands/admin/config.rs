//! `admin config`. The server exchanges settings as lines of `SUBSYSTEM[:TARGET] KEY=VALUE ...`.

use basalt_encoding::date;
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::error::{Context, Error, Result};
use crate::input::read_input;
use crate::output::{Field, table, without_empty};
use crate::remote::call::Call;
use crate::remote::{Remote, admin};
use crate::session::Session;

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Show the settings of a subsystem
    Get(Words),
    /// Change settings; without KEY=VALUE, describe them
    Set(Words),
    /// Return a subsystem, or some of its keys, to the defaults
    Reset(Words),
    /// List the latest changes
    History {
        alias: String,
        #[arg(long, short = 'n', value_name = "N", default_value_t = 10)]
        count: u32,
        /// Delete the history
        #[arg(long, short)]
        clear: bool,
    },
    /// Apply a change from the history again
    Restore { alias: String, restore_id: String },
    /// Print all settings, including secrets
    Export { alias: String },
    /// Replace all settings by those on standard input
    Import { alias: String },
}

#[derive(Args, Debug)]
pub(crate) struct Words {
    alias: String,
    #[arg(help = "SUBSYSTEM[:TARGET], and then its keys")]
    words: Vec<String>,
}

impl Command {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let (Self::Get(Words { alias, .. })
        | Self::Set(Words { alias, .. })
        | Self::Reset(Words { alias, .. })
        | Self::History { alias, .. }
        | Self::Restore { alias, .. }
        | Self::Export { alias }
        | Self::Import { alias }) = &self;
        let remote = session.remote(alias)?;
        let (fields, text) =
            self.request(&remote).context(|| format!("`admin config` failed for `{alias}`"))?;
        session.output.success(fields, text.trim_end());
        Ok(())
    }

    fn request(&self, remote: &Remote) -> Result<(Value, String)> {
        let change = |call: Call<'_>| {
            let mut text = "Successfully applied new settings.".to_owned();
            if remote.send(&call)?.header("x-minio-config-applied") != Some("true") {
                text +=
                    &format!("\nThey take effect after `admin service restart {}`.", remote.alias);
            }
            Ok((json!({}), text))
        };
        match self {
            Self::Get(it) | Self::Reset(it) if it.words.is_empty() => describe(remote, &[]),
            Self::Set(it) if !it.words.iter().any(|word| word.contains('=')) => {
                describe(remote, &it.words)
            }
            Self::Get(it) => {
                let text = remote.decrypted(
                    &admin::call("GET", "get-config-kv").query("key", it.words.join(" ")),
                )?;
                Ok((json!({ "config": subsystems(&text) }), text))
            }
            Self::Set(it) => {
                change(admin::call("PUT", "set-config-kv").body(remote.encrypt(it.words.join(" "))))
            }
            Self::Reset(it) => change(
                admin::call("DELETE", "del-config-kv").body(remote.encrypt(it.words.join(" "))),
            ),
            Self::History { clear: true, .. } => {
                remote.send(
                    &admin::call("DELETE", "clear-config-history-kv").query("restoreId", "all"),
                )?;
                Ok((json!({}), "Cleared the history.".to_owned()))
            }
            Self::History { count, .. } => history(remote, *count),
            Self::Restore { restore_id, .. } => change(
                admin::call("PUT", "restore-config-history-kv").query("restoreId", restore_id),
            ),
            Self::Export { .. } => {
                let text = remote.decrypted(&admin::call("GET", "config"))?;
                Ok((json!({ "value": BASE64_STANDARD.encode(&text) }), text))
            }
            Self::Import { .. } => match read_input(None)? {
                text if text.trim().is_empty() => Err(Error::usage(
                    "standard input is empty",
                    "pass the output of `admin config export`",
                )),
                text => change(admin::call("PUT", "config").body(remote.encrypt(text))),
            },
        }
    }
}

fn describe(remote: &Remote, words: &[String]) -> Result<(Value, String)> {
    let word = |at: usize| words.get(at).map_or("", String::as_str);
    let help = remote.json(
        &admin::call("GET", "help-config-kv").query("subSys", word(0)).query("key", word(1)),
    )?;
    let rows = help["keysHelp"]
        .items()
        .iter()
        .map(|key| ["key", "description"].map(|it| key[it].text().to_owned()));
    let text = table(&Vec::from_iter(rows));
    Ok((json!({ "help": help }), text))
}

fn history(remote: &Remote, count: u32) -> Result<(Value, String)> {
    let changes = remote
        .decrypted_json(&admin::call("GET", "list-config-history-kv").query("count", count))?;
    let (entries, lines): (Vec<Value>, Vec<String>) = changes
        .items()
        .iter()
        .map(|change| {
            let (id, data) = (change["restoreId"].text(), change["data"].text());
            let time = date::http(date::parse_iso(change["createTime"].text()).unwrap_or(0));
            let lines = format!("RestoreId: {id}\nDate: {time}\n{data}\n");
            (json!({ "restoreId": id, "createTime": time, "targets": data }), lines)
        })
        .unzip();
    Ok((json!({ "entries": entries }), lines.join("\n")))
}

/// Comments before a line name the variables that override its keys.
fn subsystems(text: &str) -> Vec<Value> {
    let (mut all, mut variables) = (Vec::new(), Vec::new());
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        if let Some(comment) = line.strip_prefix("# ") {
            variables.extend(comment.split_once('='));
            continue;
        }
        let words = split(line);
        let (subsystem, target) = words[0].split_once(':').unwrap_or((&words[0], ""));
        let pairs =
            words[1..].iter().filter_map(|word| word.split_once('=')).map(|(key, value)| {
                let variable = format!("MINIO_{subsystem}_{key}_{target}");
                let mut pair = json!({ "key": key, "value": value });
                if let Some((name, value)) = variables.iter().find(|it: &&(&str, &str)| {
                    it.0.eq_ignore_ascii_case(variable.trim_end_matches('_'))
                }) {
                    pair["envOverride"] = json!({ "name": name, "value": value });
                }
                pair
            });
        let entry =
            json!({ "subSystem": subsystem, "target": target, "kv": Vec::from_iter(pairs) });
        all.push(without_empty(entry));
        variables.clear();
    }
    all
}

/// Splits at the spaces outside double quotes.
fn split(line: &str) -> Vec<String> {
    let mut is_quoted = false;
    let words = line.split(|character| {
        is_quoted ^= character == '"';
        character == ' ' && !is_quoted
    });
    let unquoted = |word: &str| match word.split_once("=\"") {
        Some((key, value)) => format!("{key}={}", value.strip_suffix('"').unwrap_or(value)),
        None => word.to_owned(),
    };
    words.map(unquoted).collect()
}
