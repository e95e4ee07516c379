//! Users, groups, service accounts, policies, OpenID Connect and LDAP.
//!
//! Functions that read or write the store on a cold path return boxed futures, because the body of
//! an `async fn` is compiled again in every crate that polls it.

pub mod admin_caller;
pub mod identity;
pub mod policy;
pub mod providers;
pub mod users_file;
