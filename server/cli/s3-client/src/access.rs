//! The identity and TLS configuration that all connections to one cluster share.

use super::{Credentials, Trust};

#[derive(Clone)]
pub struct Access {
    pub credentials: Credentials,
    pub session_token: Option<String>,
    pub region: Option<String>,
    /// `None` selects plain HTTP.
    pub trust: Option<Trust>,
}

impl Access {
    pub fn new(credentials: Credentials) -> Self {
        Self { credentials, session_token: None, region: None, trust: None }
    }
}
