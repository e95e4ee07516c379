//! `admin user` and `admin group`.

use std::collections::{BTreeMap, BTreeSet};

use basalt_admin_types::identities::{GroupInfo, UserInfo};
use basalt_admin_types::read;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{access_keys, policies};
use crate::error::{Context, Result};
use crate::input::prompt;
use crate::output::{Field, without_empty};
use crate::remote::{Remote, admin};
use crate::session::Session;

#[derive(Args, Debug)]
pub(crate) struct Named {
    pub(super) alias: String,
    pub(super) name: String,
}

#[derive(Subcommand, Debug)]
pub(crate) enum User {
    /// Create a user, or change its secret key
    Add {
        alias: String,
        /// [default: read from standard input]
        access_key: Option<String>,
        /// [default: read from standard input]
        #[arg(allow_hyphen_values = true)]
        secret_key: Option<String>,
    },
    /// Delete a user with its access keys
    #[command(visible_alias = "rm")]
    Remove(Named),
    /// Let a user sign in again
    Enable(Named),
    /// Refuse a user and its access keys
    Disable(Named),
    /// List the users
    #[command(visible_alias = "ls")]
    List { alias: String },
    /// Show a user's policies and groups
    Info(Named),
    /// Print the statements of all policies of a user and its groups
    Policy(Named),
    /// The old name of `admin accesskey`
    #[command(subcommand)]
    Svcacct(access_keys::Command),
}

#[derive(Subcommand, Debug)]
pub(crate) enum Group {
    /// Add users to a group, and create it if needed
    Add {
        #[command(flatten)]
        group: Named,
        #[arg(required = true)]
        members: Vec<String>,
    },
    /// Remove users from a group; without users, delete the empty group
    #[command(visible_alias = "rm")]
    Remove {
        #[command(flatten)]
        group: Named,
        members: Vec<String>,
    },
    /// Apply a group's policies again
    Enable(Named),
    /// Stop applying a group's policies
    Disable(Named),
    /// List the groups
    #[command(visible_alias = "ls")]
    List { alias: String },
    /// Show a group's members and policies
    Info(Named),
}

impl User {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let change = |Named { alias, name }, call: crate::remote::call::Call<'_>, verb: &str| {
            let changed = session.remote(&alias)?.send(&call.query("accessKey", &name));
            changed.context(|| format!("cannot change the user `{name}`"))?;
            session.output.success(
                json!({ "accessKey": name }),
                format!("{verb} user `{name}` successfully."),
            );
            Ok(())
        };
        let set_status = |status| admin::call("PUT", "set-user-status").query("status", status);
        match self {
            Self::Add { alias, access_key, secret_key } => {
                let remote = session.remote(&alias)?;
                let name = access_key.map_or_else(|| prompt("Access key", false), Ok)?;
                let secret = secret_key.map_or_else(|| prompt("Secret key", true), Ok)?;
                let body = remote.encrypt(json!({ "secretKey": secret, "status": "enabled" }));
                let added = remote
                    .send(&admin::call("PUT", "add-user").query("accessKey", &name).body(body));
                added.context(|| format!("cannot add the user `{name}`"))?;
                let fields =
                    json!({ "accessKey": name, "secretKey": secret, "userStatus": "enabled" });
                session.output.success(fields, format!("Added user `{name}` successfully."));
                Ok(())
            }
            Self::Remove(user) => change(user, admin::call("DELETE", "remove-user"), "Removed"),
            Self::Enable(user) => change(user, set_status("enabled"), "Enabled"),
            Self::Disable(user) => change(user, set_status("disabled"), "Disabled"),
            Self::List { alias } => list_users(session, &*session.remote(&alias)?),
            Self::Info(Named { alias, name }) => {
                let remote = session.remote(&alias)?;
                let user = user_info(&remote, &name)?;
                let (status, policies, groups) =
                    (&user.status, &user.policy_name, user.member_of.join(" "));
                let text = format!(
                    "AccessKey: {name}\nStatus: {status}\nPolicyName: {policies}\nMemberOf: [{groups}]"
                );
                session.output.success(user_fields(&remote, &name, &user), text);
                Ok(())
            }
            Self::Policy(Named { alias, name }) => {
                print_policy(session, &*session.remote(&alias)?, &name)
            }
            Self::Svcacct(command) => command.run(session, access_keys::Spelling::ServiceAccount),
        }
    }
}

fn user_info(remote: &Remote, name: &str) -> Result<UserInfo> {
    let user = remote.json(&admin::call("GET", "user-info").query("accessKey", name));
    user.map(|it| read(&it)).context(|| format!("cannot read the user `{name}`"))
}

fn group_info(remote: &Remote, name: &str) -> Result<GroupInfo> {
    let group = remote.json(&admin::call("GET", "group").query("group", name));
    group.map(|it| read(&it)).context(|| format!("cannot read the group `{name}`"))
}

fn policy_names(list: &str) -> Vec<String> {
    list.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

fn user_fields(remote: &Remote, name: &str, user: &UserInfo) -> Value {
    let groups = user.member_of.iter().map(|name| {
        // The caller may lack the right to read groups.
        let policies = group_info(remote, name).ok().map(|group| policy_names(&group.policy));
        without_empty(json!({ "name": name, "policies": policies }))
    });
    without_empty(json!({
        "accessKey": name, "policyName": user.policy_name, "userStatus": user.status, "memberOf": Vec::from_iter(groups),
    }))
}

fn list_users(session: &Session, remote: &Remote) -> Result<()> {
    let users = remote.decrypted_json(&admin::call("GET", "list-users"));
    let users = users.context(|| "cannot list the users".to_owned())?;
    for (name, user) in &read::<BTreeMap<String, UserInfo>>(&users) {
        let fields =
            if session.output.is_json { user_fields(remote, name, user) } else { Value::Null };
        let text = format!("{:<10} {name:<21} {}", user.status, user.policy_name);
        session.output.success(fields, text.trim_end());
    }
    Ok(())
}

fn print_policy(session: &Session, remote: &Remote, name: &str) -> Result<()> {
    let user = user_info(remote, name)?;
    let mut names = BTreeSet::from_iter(policy_names(&user.policy_name));
    for group in &user.member_of {
        let group = group_info(remote, group)?;
        names.extend(policy_names(&group.policy).into_iter().filter(|_| group.status == "enabled"));
    }
    let mut statements = Vec::new();
    for name in names {
        statements.extend_from_slice(policies::info(remote, &name)?["Policy"]["Statement"].items());
    }
    let document = json!({ "Version": "2012-10-17", "Statement": statements });
    session.output.print(&document, document.to_string());
    Ok(())
}

impl Group {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let update = |Named { alias, name }, members: Vec<String>, is_removal: bool| {
            let body = json!({ "group": name, "members": members, "groupStatus": "", "isRemove": is_removal });
            let updated = session
                .remote(&alias)?
                .send(&admin::call("PUT", "update-group-members").body(body.to_string()));
            updated.context(|| format!("cannot change the group `{name}`"))?;
            let text = match (is_removal, members.join(",")) {
                (false, members) => {
                    format!("Added members `{members}` to group `{name}` successfully.")
                }
                (true, members) if members.is_empty() => {
                    format!("Removed group `{name}` successfully.")
                }
                (true, members) => {
                    format!("Removed members `{members}` from group `{name}` successfully.")
                }
            };
            Ok((json!({ "groupName": name, "members": members }), text))
        };
        let set_status = |Named { alias, name }, status: &str| -> Result<_> {
            let call = admin::call("PUT", "set-group-status")
                .query("group", &name)
                .query("status", status);
            session
                .remote(&alias)?
                .send(&call)
                .context(|| format!("cannot change the group `{name}`"))?;
            Ok((
                json!({ "groupName": name, "groupStatus": status }),
                format!("Group `{name}` is {status}."),
            ))
        };
        let (fields, text) = match self {
            Self::Add { group, members } => update(group, members, false),
            Self::Remove { group, members } => update(group, members, true),
            Self::Enable(group) => set_status(group, "enabled"),
            Self::Disable(group) => set_status(group, "disabled"),
            Self::List { alias } => {
                let groups = session.remote(&alias)?.json(&admin::call("GET", "groups"));
                let groups = groups.context(|| "cannot list the groups".to_owned())?;
                Ok((json!({ "groups": groups }), groups.texts().join("\n")))
            }
            Self::Info(Named { alias, name }) => {
                let GroupInfo { status, policy, members, .. } =
                    group_info(&*session.remote(&alias)?, &name)?;
                let text = format!(
                    "Group: {name}\nStatus: {status}\nPolicy: {policy}\nMembers: {}",
                    members.join(",")
                );
                Ok((
                    json!({ "groupName": name, "members": members, "groupStatus": status, "groupPolicy": policy }),
                    text,
                ))
            }
        }?;
        session.output.success(without_empty(fields), text);
        Ok(())
    }
}
