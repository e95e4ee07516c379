//! LDAP settings and sign-in with a name and password.
//!
//! The lookup account finds the user, a bind as that user verifies the password, and the lookup
//! account then finds the groups. An unknown user gets the same error as a wrong password, after
//! the same time.
//!
//! Directories match names loosely and policies match them exactly, so a user's name is always
//! spelled as the directory spells it.

mod dn;
mod filter;
mod memory;
mod message;
mod session;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use basalt_config::catalog::Section;
use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_config::parse::is_on;
use basalt_encoding::secret::Secret;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::Clock;
use basalt_transport::outbound::{Destination, Dialer, Progress};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use futures_util::future::{Either, select};
use futures_util::lock::Mutex;
use sha2::{Digest, Sha256};

use super::{Error, FederatedUser, Source, misconfigured};
use filter::{Filter, User};
use session::{LdapSession, Scope, SearchEntry};

pub use dn::Dn;
pub use memory::counted;

pub(super) const SUBSYSTEM: &str = "identity_ldap";
const PORT: u16 = 636;
/// So many people sign in at the same moment; each has a connection to the directory.
const TRYING_MAX: usize = 256;
/// Without progress.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The delay after a failed sign-in. Attempts for the same name also wait for each other.
const REFUSED_AFTER: Duration = Duration::from_secs(1);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Directory {
    to: Destination,
    /// TLS begins on a connection that was plain.
    starts_tls: bool,
    /// Name and password of the account that looks people up.
    account: (String, Secret),
    people: SearchConfig,
    groups: Option<SearchConfig>,
}

/// The bases and filter of a search.
#[derive(Clone, PartialEq, Eq, Debug)]
struct SearchConfig {
    bases: Vec<String>,
    filter: Filter,
}

/// The kind of a directory entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Entry {
    User,
    Group,
}

impl Directory {
    pub(super) fn has_password(&self) -> bool {
        !self.account.1.reveal().is_empty()
    }

    /// Reads the LDAP settings; `None` if LDAP is not enabled.
    pub fn decide(environment: &Environment) -> Result<Option<Self>, CommandError> {
        let section = Section::of(SUBSYSTEM, "").expect("it is there");
        let wrong = |cause: String, remedy: &str| misconfigured(SUBSYSTEM, cause, remedy);
        let get = |key: &str| {
            let setting = section.subsystem.setting(key).expect("it is there");
            environment.get(&section.variable(setting)).map(|variable| variable.value.to_owned())
        };
        let switch = |key: &str, usual| match get(key) {
            None => Ok(usual),
            Some(text) => is_on(&text).map_err(|cause| wrong(cause, "use on or off")),
        };
        let Some(address) = get("server_addr") else { return Ok(None) };
        if !switch("enable", true)? {
            return Ok(None);
        }
        let (host, port) = host_and_port(&address).ok_or_else(|| {
            wrong(
                format!("the server_addr {address} is not a valid address"),
                "use host:port, such as ldap.corp:636",
            )
        })?;
        let area = |bases: &str, filter: &str| {
            let (Some(listed), Some(text)) = (get(bases), get(filter)) else { return Ok(None) };
            let listed = listed.split(';').map(str::trim).filter(|base| !base.is_empty());
            let bases: Vec<String> = listed.map(str::to_owned).collect();
            if let Some(base) = bases.iter().find(|base| Dn::parse(base).is_none()) {
                let remedy = "use distinguished names, separated by semicolons";
                return Err(wrong(format!("{base:?} is not a distinguished name"), remedy));
            }
            let remedy = "use a filter such as (uid=%s)";
            let filter = Filter::parse(&text).map_err(|cause| wrong(cause, remedy))?;
            Ok(Some(SearchConfig { bases, filter }))
        };
        let people = area("user_dn_search_base_dn", "user_dn_search_filter")?;
        let people = people.filter(|people| people.filter.names_user()).ok_or_else(|| {
            let cause = "the user search is not fully configured".to_owned();
            wrong(cause, "set user_dn_search_base_dn, and a user_dn_search_filter with %s in it")
        })?;
        let groups = area("group_search_base_dn", "group_search_filter")?;
        let starts_tls = switch("server_starttls", false)?;
        let is_secure = !starts_tls && !switch("server_insecure", false)?;
        let trusts_anybody = switch("tls_skip_verify", false)?;
        let to = Destination { host, port, is_secure, trusts_anybody };
        let password = Secret::new(get("lookup_bind_password").unwrap_or_default());
        let account = (get("lookup_bind_dn").unwrap_or_default(), password);
        Ok(Some(Self { to, starts_tls, account, people, groups }))
    }

    /// Whether the user `dn` belongs to this directory, having signed in at one with that fingerprint. A directory that has
    /// moved to another address is recognised by its search bases.
    pub(super) fn has_user(&self, fingerprint: &str, dn: &str) -> bool {
        self.fingerprint() == fingerprint
            || Dn::parse(dn).is_some_and(|dn| self.covers(Entry::User, &dn))
    }

    /// Whether `dn` is under one of the search bases.
    fn covers(&self, entry: Entry, dn: &Dn) -> bool {
        self.bases(entry).iter().filter_map(|base| Dn::parse(base)).any(|base| dn.is_below(&base))
    }

    /// A digest of its address.
    fn fingerprint(&self) -> String {
        let text = format!("ldap\n{}\n{}", self.to.host, self.to.port);
        BASE64.encode(&Sha256::digest(text)[..16])
    }

    /// The user with this distinguished name, login name and groups.
    pub fn federated_user(
        &self,
        dn: &str,
        user: String,
        groups: &[String],
    ) -> Option<FederatedUser> {
        let written = |dn: &str| Dn::parse(dn).map(|dn| dn.to_string());
        let groups = groups.iter().filter_map(|group| written(group)).collect();
        let source = Source::Ldap { directory: self.fingerprint(), user, groups };
        Some(FederatedUser { name: written(dn)?, source, says: BTreeMap::new() })
    }

    fn bases(&self, entry: Entry) -> &[String] {
        match entry {
            Entry::User => &self.people.bases,
            Entry::Group => self.groups.as_ref().map_or(&[], |groups| &groups.bases),
        }
    }
}

fn host_and_port(address: &str) -> Option<(String, u16)> {
    let authority: http::uri::Authority = address.parse().ok()?;
    let host = authority.host().trim_matches(['[', ']']);
    let port = match authority.port() {
        Some(port) => port.as_str().parse().ok()?,
        None => PORT,
    };
    (!host.is_empty() && !address.contains('@')).then(|| (host.to_owned(), port))
}

type SignInQueues = BTreeMap<(IpAddr, String), Rc<Mutex<()>>>;

/// The LDAP client of one core.
pub struct Client {
    runtime: RuntimeHandle,
    dialer: Dialer,
    /// Serializes attempts by client address and login name. This slows guessing without locking
    /// the user out at other addresses.
    trying: RefCell<SignInQueues>,
}

impl Client {
    pub fn new(runtime: RuntimeHandle, dialer: Dialer) -> Self {
        Self { runtime, dialer, trying: RefCell::default() }
    }

    /// Authenticates a user by name and password, for a client at the given address.
    pub async fn authenticate(
        &self,
        directory: &Directory,
        (name, password): (&str, &str),
        from: IpAddr,
    ) -> Result<FederatedUser, Error> {
        let turn = self.turn((from, folded(name)))?;
        let _turn = turn.lock().await;
        let began = self.runtime.now();
        let look = |progress| self.look_up(directory, name, Some(password), progress);
        let outcome = self.in_time(look).await;
        if !matches!(outcome, Ok(Some(_))) {
            let taken = self.runtime.now().since(began);
            self.runtime.sleep(REFUSED_AFTER.saturating_sub(taken)).await;
        }
        let wrong = || Error::Refused("the name or the password is wrong".to_owned());
        outcome?.ok_or_else(wrong)
    }

    fn turn(&self, who: (IpAddr, String)) -> Result<Rc<Mutex<()>>, Error> {
        let mut trying = self.trying.borrow_mut();
        trying.retain(|_, turn| Rc::strong_count(turn) > 1);
        match trying.len() < TRYING_MAX {
            true => Ok(Rc::clone(trying.entry(who).or_default())),
            false => Err(Error::Unanswered(format!("{TRYING_MAX} LDAP sign-ins are running"))),
        }
    }

    /// Looks up a user by login name without authenticating it. For admin calls only.
    pub async fn known(
        &self,
        directory: &Directory,
        name: &str,
    ) -> Result<Option<FederatedUser>, Error> {
        self.in_time(|progress| self.look_up(directory, name, None, progress)).await
    }

    /// The directory's spelling of an entry's DN, given a DN or a user's login name; `None` if the
    /// search bases contain no such entry.
    pub async fn find(
        &self,
        directory: &Directory,
        entry: Entry,
        name: &str,
    ) -> Result<Option<String>, Error> {
        let look = async |progress| {
            let mut conversation = self.connect(directory, progress).await?;
            let found = match Dn::parse(name) {
                None if entry == Entry::Group => None,
                None => person(&mut conversation, directory, name).await?.map(|person| person.dn),
                Some(dn) => {
                    let found =
                        conversation.search(&dn.to_string(), Scope::Base, every(), &[]).await?;
                    found.and_then(|found| Some(found.into_iter().next()?.dn))
                }
            };
            conversation.end().await;
            let found = found.as_deref().and_then(Dn::parse);
            Ok(found.filter(|found| directory.covers(entry, found)))
        };
        Ok(self.in_time(look).await?.map(|found| found.to_string()))
    }

    /// Whether the directory accepts the lookup account.
    pub async fn reaches(&self, directory: &Directory) -> bool {
        let connect = |progress| self.connect(directory, progress);
        let Ok(conversation) = self.in_time(connect).await else { return false };
        conversation.end().await;
        true
    }

    /// Whether the directory is reachable and has all search bases. Otherwise existing users would
    /// appear to be removed.
    pub async fn is_whole(&self, directory: &Directory) -> bool {
        let look = async |progress| {
            let (mut conversation, mut is_whole) = (self.connect(directory, progress).await?, true);
            for base in [Entry::User, Entry::Group].iter().flat_map(|of| directory.bases(*of)) {
                is_whole &= conversation.search(base, Scope::Base, every(), &[]).await?.is_some();
            }
            conversation.end().await;
            Ok(is_whole)
        };
        self.in_time(look).await.unwrap_or(false)
    }

    async fn in_time<T>(
        &self,
        work: impl AsyncFnOnce(Progress) -> Result<T, session::Error>,
    ) -> Result<T, Error> {
        let unanswered = |reason: String| Error::Unanswered(format!("LDAP: {reason}"));
        let progress = Progress::default();
        let too_slow = pin!(progress.too_slow(&self.runtime, TIMEOUT));
        match select(pin!(work(progress.clone())), too_slow).await {
            Either::Left((outcome, _)) => outcome.map_err(|error| unanswered(error.to_string())),
            Either::Right((reason, _)) => Err(unanswered(reason)),
        }
    }

    async fn connect(
        &self,
        directory: &Directory,
        progress: Progress,
    ) -> Result<LdapSession, session::Error> {
        let mut conversation =
            LdapSession::new((self.dialer)(directory.to.clone()).await?, progress);
        if directory.starts_tls {
            conversation = conversation.start_tls().await?;
        }
        take_account(&mut conversation, directory).await?;
        Ok(conversation)
    }

    /// `None` where the name is wrong, or the password if one has to be right.
    async fn look_up(
        &self,
        directory: &Directory,
        name: &str,
        password: Option<&str>,
        progress: Progress,
    ) -> Result<Option<FederatedUser>, session::Error> {
        let mut conversation = self.connect(directory, progress).await?;
        let Some(LdapUserEntry { dn, name }) = person(&mut conversation, directory, name).await?
        else {
            return Ok(None);
        };
        if let Some(password) = password {
            if !conversation.knows(&dn, password).await? {
                return Ok(None);
            }
            take_account(&mut conversation, directory).await?;
        }
        let mut groups = Vec::new();
        if let Some(SearchConfig { bases, filter }) = &directory.groups {
            for base in bases {
                let filter = filter.with(User { name: &name, dn: &dn });
                let found = conversation.search(base, Scope::Subtree, filter, &[]).await?;
                groups.extend(found.into_iter().flatten().map(|group| group.dn));
            }
        }
        conversation.end().await;
        Ok(directory.federated_user(&dn, name, &groups))
    }
}

/// The filter that finds any entry.
fn every() -> rasn_ldap::Filter {
    rasn_ldap::Filter::Present("objectClass".into())
}

async fn take_account(
    conversation: &mut LdapSession,
    directory: &Directory,
) -> Result<(), session::Error> {
    let (dn, password) = &directory.account;
    match conversation.bind(dn, password.reveal()).await? {
        true => Ok(()),
        false => Err(session::Error::Account),
    }
}

struct LdapUserEntry {
    dn: String,
    /// By which it signs in.
    name: String,
}

/// The same for the usual spellings of a name.
fn folded(name: &str) -> String {
    name.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase()
}

/// The only entry with this name. An ambiguous name matches none.
async fn person(
    conversation: &mut LdapSession,
    directory: &Directory,
    typed: &str,
) -> Result<Option<LdapUserEntry>, session::Error> {
    let SearchConfig { bases, filter } = &directory.people;
    let (attributes, mut found) = (filter.naming_attributes().unwrap_or_default(), Vec::new());
    for base in bases {
        let filter = filter.with(User { name: typed, dn: "" });
        let more = conversation.search(base, Scope::Subtree, filter, &attributes).await?;
        found.extend(more.unwrap_or_default());
    }
    let Some(SearchEntry { dn, values }) = found.pop() else { return Ok(None) };
    if !found.is_empty() {
        return Err(session::Error::Ambiguous);
    }
    // It may have been found by what the account can search and not read.
    let is_hidden = attributes.is_empty() || values.len() < attributes.len();
    let written = values.into_iter().flatten().find(|value| folded(value) == folded(typed));
    let name = written.or_else(|| is_hidden.then(|| typed.to_owned()));
    Ok(name.map(|name| LdapUserEntry { dn, name }))
}

pub mod testing;
#[cfg(test)]
mod tests;
