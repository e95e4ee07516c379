//! `admin policy`

use basalt_admin_types::identities::PolicyEntities;
use basalt_admin_types::read;
use clap::{ArgGroup, Args, Subcommand};
use serde_json::{Value, json};

use super::users::Named;
use crate::error::{Context, Error, Result, unless};
use crate::input::read_policy_text;
use crate::output::{note, without_empty};
use crate::remote::{Remote, admin};
use crate::session::Session;

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Create or replace a policy
    #[command(alias = "add")]
    Create {
        #[command(flatten)]
        policy: Named,
        /// The policy in JSON; - is standard input
        file: String,
    },
    /// Delete a policy
    #[command(visible_alias = "rm")]
    Remove(Named),
    /// List the policies
    #[command(visible_alias = "ls")]
    List { alias: String },
    /// Print a policy
    Info {
        #[command(flatten)]
        policy: Named,
        /// Also write its document to this file
        #[arg(long, short = 'f', value_name = "FILE")]
        policy_file: Option<String>,
    },
    /// Give policies to a user or a group
    Attach(Attachment),
    /// Take policies from a user or a group
    Detach(Attachment),
    /// Show who has which policies
    Entities {
        alias: String,
        #[arg(long, short)]
        user: Vec<String>,
        #[arg(long, short)]
        group: Vec<String>,
        #[arg(long, short)]
        policy: Vec<String>,
    },
    /// Earlier releases of `mc` replaced all policies of `user=NAME` or `group=NAME` with this.
    #[command(hide = true)]
    Set { alias: String, policies: String, entity: String },
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("entity").required(true))]
pub(crate) struct Attachment {
    alias: String,
    #[arg(required = true, value_name = "POLICY")]
    policies: Vec<String>,
    #[arg(long, short, group = "entity")]
    user: Option<String>,
    #[arg(long, short, group = "entity")]
    group: Option<String>,
}

impl Command {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let print =
            |name: &str, text: String| session.output.success(json!({ "policy": name }), text);
        match self {
            Self::Create { policy: Named { alias, name }, file } => {
                let (remote, document) = (session.remote(&alias)?, read_policy_text(&file)?);
                let created = remote.send(
                    &admin::call("PUT", "add-canned-policy").query("name", &name).body(document),
                );
                let created =
                    created.context(|| format!("cannot create the policy `{name}` from {file}"))?;
                let response: Value = serde_json::from_slice(&created.body).unwrap_or_default();
                if let Some(warning) = response["warning"].as_str() {
                    note(&format!("warning: {warning}"));
                }
                print(&name, format!("Created policy `{name}` successfully."));
            }
            Self::Remove(Named { alias, name }) => {
                let removed = session
                    .remote(&alias)?
                    .send(&admin::call("DELETE", "remove-canned-policy").query("name", &name));
                removed.context(|| format!("cannot remove the policy `{name}`"))?;
                print(&name, format!("Removed policy `{name}` successfully."));
            }
            Self::List { alias } => {
                let all = session.remote(&alias)?.json(&admin::call("GET", "list-canned-policies"));
                let all = all.context(|| "cannot list the policies".to_owned())?;
                all.as_object()
                    .into_iter()
                    .flatten()
                    .for_each(|(name, _)| print(name, name.clone()));
            }
            Self::Info { policy: Named { alias, name }, policy_file } => {
                let info = info(&*session.remote(&alias)?, &name)?;
                if let Some(file) = policy_file {
                    std::fs::write(&file, info["Policy"].to_string())
                        .context(|| format!("cannot write {file}"))?;
                }
                session
                    .output
                    .success(json!({ "policy": name, "policyInfo": info }), info.to_string());
            }
            Self::Attach(attachment) => attachment.send(session, "attach", ("Attached", "To"))?,
            Self::Detach(attachment) => attachment.send(session, "detach", ("Detached", "From"))?,
            Self::Entities { alias, user, group, policy } => {
                let call = admin::call("GET", "idp/builtin/policy-entities");
                let call =
                    call.queries("user", user).queries("group", group).queries("policy", policy);
                let result = session.remote(&alias)?.decrypted_json(&call);
                let result = result.context(|| "cannot list who has which policies".to_owned())?;
                session.output.success(json!({ "result": result }), mappings(read(&result)));
            }
            Self::Set { alias, policies, entity } => {
                let named =
                    entity.split_once('=').filter(|(kind, _)| matches!(*kind, "user" | "group"));
                let (kind, name) =
                    named.ok_or_else(|| Error::usage(&entity, "write user=NAME or group=NAME"))?;
                let call =
                    admin::call("PUT", "set-user-or-group-policy").query("policyName", &policies);
                let set = session
                    .remote(&alias)?
                    .send(&call.query("userOrGroup", name).query("isGroup", kind == "group"));
                set.context(|| format!("cannot set the policies of `{name}`"))?;
                print(&policies, format!("Policy `{policies}` is set on {kind} `{name}`"));
            }
        }
        Ok(())
    }
}

pub(super) fn info(remote: &Remote, name: &str) -> Result<Value> {
    let info =
        remote.json(&admin::call("GET", "info-canned-policy").query("name", name).query("v", 2));
    info.context(|| format!("cannot read the policy `{name}`"))
}

impl Attachment {
    fn send(
        self,
        session: &Session,
        operation: &str,
        (done, preposition): (&str, &str),
    ) -> Result<()> {
        let Self { alias, policies, user, group } = self;
        let (remote, kind) =
            (session.remote(&alias)?, if user.is_some() { "User" } else { "Group" });
        let name = user.as_deref().or(group.as_deref()).unwrap_or_default();
        let body = remote
            .encrypt(without_empty(json!({ "policies": policies, "user": user, "group": group })));
        let call = admin::call("POST", &format!("idp/builtin/policy/{operation}"));
        let sent = remote.send(&call.header("content-type", "application/octet-stream").body(body));
        unless("XMinioAdminPolicyChangeAlreadyApplied", sent)
            .context(|| format!("cannot {operation} policies of `{name}`"))?;
        let text =
            format!("{done} Policies: [{}]\n{preposition} {kind}: {name}", policies.join(" "));
        let fields = json!({ format!("policies{done}"): policies, "user": user, "group": group });
        session.output.success(without_empty(fields), text);
        Ok(())
    }
}

fn mappings(entities: PolicyEntities) -> String {
    let mut lines = Vec::new();
    for it in entities.user_mappings {
        lines.push(format!("user {}\n  policies: {}", it.user, it.policies.join(", ")));
        for it in it.member_of_mappings {
            lines.push(format!("  from group {}: {}", it.group, it.policies.join(", ")));
        }
    }
    for it in entities.group_mappings {
        lines.push(format!("group {}\n  policies: {}", it.group, it.policies.join(", ")));
    }
    for it in entities.policy_mappings {
        let (users, groups) = (it.users.join(", "), it.groups.join(", "));
        lines.push(format!("policy {}\n  users: {users}\n  groups: {groups}", it.policy));
    }
    lines.join("\n")
}
