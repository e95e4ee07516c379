//! Users, groups, service accounts, policies, OpenID Connect and LDAP.

pub mod admin_caller;
pub mod identity;
pub mod policy;
pub mod providers;
pub mod users_file;
