//! The buckets that a node creates at its start, and the syntax of `MINIO_DEFAULT_BUCKETS`.

use basalt_store::Error;
use bytes::Bytes;

use super::BucketApi;
use crate::error::S3Error;
use crate::protocol::request::check_bucket_name;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InitialBucket {
    pub name: String,
    pub access: AnonymousAccess,
    /// An empty folder on the drive asks for it, rather than the variable.
    pub is_folder: bool,
}

/// What anonymous clients may do, as with `mc anonymous set`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AnonymousAccess {
    Private,
    Download,
    Upload,
    Public,
}

impl InitialBucket {
    /// Parses entries of the form `NAME` or `NAME:POLICY`, separated by commas, semicolons or white
    /// space. An error says what is wrong with its entry.
    pub fn parse_list(list: &str) -> impl Iterator<Item = Result<Self, String>> {
        let entries = list.split(|it: char| matches!(it, ',' | ';') || it.is_whitespace());
        entries.filter(|entry| !entry.is_empty()).map(Self::parse)
    }

    fn parse(entry: &str) -> Result<Self, String> {
        let (name, policy) = entry.split_once(':').unwrap_or((entry, ""));
        check_bucket_name(name).map_err(|_| format!("{name:?} is not a valid bucket name"))?;
        let access = match policy {
            "" | "none" | "private" => AnonymousAccess::Private,
            "download" => AnonymousAccess::Download,
            "upload" => AnonymousAccess::Upload,
            "public" => AnonymousAccess::Public,
            _ => return Err(format!("the bucket {name} has the unknown policy {policy:?}")),
        };
        Ok(Self { name: name.to_owned(), access, is_folder: false })
    }

    /// `None` unless `name` is a valid bucket name.
    pub fn of_folder(name: &str) -> Option<Self> {
        check_bucket_name(name).ok()?;
        Some(Self { name: name.to_owned(), access: AnonymousAccess::Private, is_folder: true })
    }

    /// Has the two statements by which `mc anonymous get` recognises the access.
    fn policy(&self) -> Option<Bytes> {
        const READ: (&str, &str) = (r#""s3:ListBucket""#, r#""s3:GetObject""#);
        const WRITE: (&str, &str) = (
            r#""s3:ListBucketMultipartUploads""#,
            r#""s3:AbortMultipartUpload","s3:DeleteObject","s3:ListMultipartUploadParts","s3:PutObject""#,
        );
        let (on_bucket, on_objects): (Vec<_>, Vec<_>) = match self.access {
            AnonymousAccess::Private => return None,
            AnonymousAccess::Download => [READ].into_iter().unzip(),
            AnonymousAccess::Upload => [WRITE].into_iter().unzip(),
            AnonymousAccess::Public => [READ, WRITE].into_iter().unzip(),
        };
        let allow = |actions: String, suffix: &str| {
            format!(
                r#"{{"Effect":"Allow","Principal":{{"AWS":["*"]}},"Action":[{actions}],"Resource":["arn:aws:s3:::{}{suffix}"]}}"#,
                self.name
            )
        };
        let bucket = allow(format!(r#""s3:GetBucketLocation",{}"#, on_bucket.join(",")), "");
        let objects = allow(on_objects.join(","), "/*");
        Some(format!(r#"{{"Version":"2012-10-17","Statement":[{bucket},{objects}]}}"#).into())
    }
}

impl BucketApi {
    /// Creates the bucket together with its policy. Returns false, and changes nothing, if it exists.
    pub async fn create_initial(&self, bucket: &InitialBucket) -> Result<bool, S3Error> {
        let (buckets, name) = (self.store.buckets(), &bucket.name);
        // This needs only a read quorum.
        match buckets.get(name).await {
            Err(Error::NoSuchBucket) => {}
            found => return Ok(found.map(|_| false)?),
        }
        let is_site = self.replication.is_site().await?;
        match buckets.create_with_policy(name, None, is_site, bucket.policy()).await {
            Err(Error::BucketExists) => Ok(false),
            created => Ok(created.map(|_| true)?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::AnonymousAccess::{Download, Private, Public, Upload};
    use super::*;
    use crate::bucket::policy::validate;

    #[test]
    fn entries_have_any_separator_and_an_optional_policy() {
        let list = " one,two:download; three:upload\nfour:public,,five:none six: seven:private,";
        let buckets: Vec<_> = InitialBucket::parse_list(list).map(Result::unwrap).collect();
        let names: Vec<_> = buckets.iter().map(|it| it.name.as_str()).collect();
        assert_eq!(names, ["one", "two", "three", "four", "five", "six", "seven"]);
        let access: Vec<_> = buckets.iter().map(|it| it.access).collect();
        assert_eq!(access, [Private, Download, Upload, Public, Private, Private, Private]);
        for bucket in buckets {
            let policy = bucket.policy().map(|text| validate(&bucket.name, &text).unwrap().0);
            assert_eq!(policy.is_some_and(|it| it.is_public()), bucket.access != Private);
        }
    }

    #[test]
    fn an_error_names_the_wrong_part() {
        for (entry, part) in [
            ("My_Bucket", "\"My_Bucket\""),
            ("minio:public", "\"minio\""),
            (":public", "\"\""),
            ("logs:readonly", "\"readonly\""),
            ("logs:public:x", "\"public:x\""),
        ] {
            let error = InitialBucket::parse(entry).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }
}
