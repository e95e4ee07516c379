//! Issuers of many tenants. The discovery documents of Entra ID's `common` and `organizations` endpoints name a template
//! with `{tenantid}` as their issuer. Each token has the issuer of its own tenant in `iss`, and that tenant in `tid`.

const PLACEHOLDER: &str = "{tenantid}";

pub(super) fn is_template(issuer: &str) -> bool {
    issuer.contains(PLACEHOLDER)
}

/// The tenant id with which `template` becomes `iss`.
fn tenant<'a>(template: &str, iss: &'a str) -> Option<&'a str> {
    let (before, after) = template.split_once(PLACEHOLDER)?;
    let tenant = iss.strip_prefix(before)?.strip_suffix(after)?;
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    (!tenant.is_empty() && tenant.bytes().all(is_plain)).then_some(tenant)
}

/// Whether `iss` is the `published` issuer or, if that is a template, the issuer of any tenant.
pub(super) fn covers(published: &str, iss: &str) -> bool {
    if is_template(published) { tenant(published, iss).is_some() } else { published == iss }
}

/// Whether a token with these claims belongs to the `published` issuer.
pub(super) fn has_issued(published: &str, iss: &str, tid: Option<&str>) -> bool {
    covers(published, iss) && (!is_template(published) || tenant(published, iss) == tid)
}
