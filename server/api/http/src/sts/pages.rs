//! Renders the browser sign-in pages. They run no scripts, load no resources, and cannot be cached
//! or framed. Each has a unique origin, so an HTML object cannot open and read it.

use basalt_encoding::date::iso;
use basalt_encoding::percent::encoded;
use basalt_iam::identity::TemporaryCredentials;
use basalt_iam::providers::openid::Provider;
use basalt_iam::providers::{ClaimValue, FederatedUser};
use basalt_s3::error::S3Error;
use basalt_s3::protocol::response::{self, S3Response};
use http::StatusCode;
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use quick_xml::escape::escape;

use super::browser::SIGN_IN_PATH;

const CONFINED: &str =
    "default-src 'none'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; sandbox";

pub(super) fn choice(providers: &[&Provider]) -> S3Response {
    let lines = providers.iter().map(|one| {
        let (name, title) = (encoded(&one.name), escape(&one.client.title));
        format!("<p><a href=\"?provider={name}\">{title}</a></p>")
    });
    page(StatusCode::OK, "Sign in", &lines.collect::<Vec<_>>().join("\n"))
}

pub(super) fn redirect(to: &str) -> S3Response {
    let mut answer = page(StatusCode::SEE_OTHER, "Sign in", "");
    response::set(&mut answer, LOCATION, to);
    answer
}

/// The user's display name.
pub(crate) fn name_of(federated_user: &FederatedUser) -> &str {
    let names = ["jwt:preferred_username", "jwt:email", "ldap:username"];
    match names.iter().find_map(|name| federated_user.says.get(*name)) {
        Some(ClaimValue::Text(name)) => name.as_str(),
        _ => federated_user.source.subject(),
    }
}

pub(super) fn credentials(
    federated_user: &FederatedUser,
    made: &TemporaryCredentials,
) -> S3Response {
    let [who, access_key, secret, token] =
        [name_of(federated_user), &made.access_key, made.secret.reveal(), &made.token].map(escape);
    let content = format!(
        "<p>These credentials of <b>{who}</b> are good until {}. They are shown this once.</p>\n<pre>\n\
         export AWS_ACCESS_KEY_ID={access_key}\n\
         export AWS_SECRET_ACCESS_KEY={secret}\n\
         export AWS_SESSION_TOKEN={token}\n</pre>",
        iso(made.expires_ms)
    );
    page(StatusCode::OK, "Signed in", &content)
}

pub(crate) fn refusal(failure: &S3Error) -> S3Response {
    let why = escape(&*failure.message);
    let content = format!("<p>{why}</p>\n<p><a href=\"{SIGN_IN_PATH}\">Begin again</a></p>");
    page(failure.code.status(), "Not signed in", &content)
}

/// Title and content are HTML.
fn page(status: StatusCode, title: &str, content: &str) -> S3Response {
    let mut answer = response::text(format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<title>Basalt: {title}</title>\n<h1>{title}</h1>\n{content}\n</html>\n"
    ));
    *answer.status_mut() = status;
    response::set(&mut answer, CONTENT_TYPE, "text/html; charset=utf-8");
    response::set(&mut answer, CONTENT_SECURITY_POLICY, CONFINED);
    response::set(&mut answer, CACHE_CONTROL, "no-store");
    response::set(&mut answer, REFERRER_POLICY, "no-referrer");
    response::set(&mut answer, X_CONTENT_TYPE_OPTIONS, "nosniff");
    answer
}
