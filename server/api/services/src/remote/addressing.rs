//! Where a request for a remote bucket goes: the host, path or virtual-host style, and the region of its signature.

use basalt_iam::identity::RemoteTarget;

const DEFAULT_REGION: &str = "us-east-1";
const AWS_DOMAINS: [&str; 2] = [".amazonaws.com", ".amazonaws.com.cn"];
/// Alibaba's OSS refuses path style.
const OSS_DOMAIN: &str = ".aliyuncs.com";

#[derive(PartialEq, Eq, Debug)]
pub(super) struct Address<'a> {
    /// With the port, if the endpoint has one.
    pub(super) host: String,
    /// `/BUCKET`, or empty in virtual-host style.
    pub(super) bucket_path: String,
    pub(super) region: &'a str,
}

impl<'a> Address<'a> {
    pub(super) fn of(target: &'a RemoteTarget) -> Self {
        let RemoteTarget { endpoint, bucket, .. } = target;
        let (name, port) = endpoint.split_at(endpoint.rfind(':').unwrap_or(endpoint.len()));
        let aws = AwsEndpoint::parse(name);
        let region = match (&aws, target.region.as_str()) {
            (Some(aws), "") => aws.region,
            (None, "") => DEFAULT_REGION,
            (_, region) => region,
        };
        // AWS serves a bucket only at the endpoint of its region.
        let host = match &aws {
            Some(AwsEndpoint { service, region: named, domain }) if *named != region => {
                format!("{service}.{region}{domain}{port}")
            }
            _ => endpoint.clone(),
        };
        // A wildcard certificate does not cover a bucket name with dots.
        let prefers_host = (aws.is_some() || name.ends_with(OSS_DOMAIN))
            && !(target.is_secure && bucket.contains('.'));
        match target.path_style.unwrap_or(!prefers_host) {
            true => Self { host, bucket_path: format!("/{bucket}"), region },
            false => Self { host: format!("{bucket}.{host}"), bucket_path: String::new(), region },
        }
    }
}

/// A public endpoint of Amazon S3. Other hosts of AWS, such as load balancers and VPC endpoints, are used as given.
struct AwsEndpoint<'a> {
    service: &'static str,
    region: &'a str,
    domain: &'static str,
}

impl<'a> AwsEndpoint<'a> {
    fn parse(name: &'a str) -> Option<Self> {
        let (rest, domain) = AWS_DOMAINS
            .into_iter()
            .find_map(|domain| Some((name.strip_suffix(domain)?, domain)))?;
        if rest == "s3" || rest == "s3-external-1" {
            return Some(Self { service: "s3", region: DEFAULT_REGION, domain });
        }
        ["s3-fips.dualstack", "s3-fips", "s3.dualstack", "s3"].into_iter().find_map(|service| {
            let region = rest.strip_prefix(service)?.strip_prefix(['.', '-'])?;
            let is_numbered = region.ends_with(|last: char| last.is_ascii_digit());
            (is_region(region) && is_numbered).then_some(Self { service, region, domain })
        })
    }
}

/// Whether the text can be a region. A region that a server names becomes part of host names and signatures.
pub(super) fn is_region(text: &str) -> bool {
    !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// The region for the answer to GetBucketLocation; empty if that names none.
pub(crate) fn region_of_location(location: &str) -> &str {
    match location.trim() {
        "EU" => "eu-west-1",
        region if is_region(region) => region,
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use basalt_encoding::secret::Secret;

    use super::*;

    /// Host, path and region for a bucket over HTTPS.
    fn address(endpoint: &str, bucket: &str, region: &str, path_style: Option<bool>) -> String {
        let target = RemoteTarget {
            secret: Secret::default(),
            access_key: String::new(),
            arn: String::new(),
            recreations: None,
            endpoint: endpoint.to_owned(),
            is_secure: true,
            bucket: bucket.to_owned(),
            region: region.to_owned(),
            path_style,
            pause_max_s: 1,
            bandwidth: None,
            is_synchronous: false,
            source: 0,
        };
        let Address { host, bucket_path, region } = Address::of(&target);
        format!("{host}{bucket_path} {region}")
    }

    #[test]
    fn aws_gets_the_regional_endpoint_and_virtual_host_style() {
        for (endpoint, region, expected) in [
            ("s3.amazonaws.com", "", "b.s3.amazonaws.com us-east-1"),
            ("s3.amazonaws.com:443", "eu-west-3", "b.s3.eu-west-3.amazonaws.com:443 eu-west-3"),
            ("s3.eu-west-3.amazonaws.com", "", "b.s3.eu-west-3.amazonaws.com eu-west-3"),
            ("s3-us-west-2.amazonaws.com", "", "b.s3-us-west-2.amazonaws.com us-west-2"),
            ("s3.cn-north-1.amazonaws.com.cn", "", "b.s3.cn-north-1.amazonaws.com.cn cn-north-1"),
            (
                "s3-fips.dualstack.us-east-1.amazonaws.com",
                "us-east-2",
                "b.s3-fips.dualstack.us-east-2.amazonaws.com us-east-2",
            ),
        ] {
            assert_eq!(address(endpoint, "b", region, None), expected);
        }
        assert_eq!(address("s3.amazonaws.com", "a.b", "", None), "s3.amazonaws.com/a.b us-east-1");
    }

    #[test]
    fn other_endpoints_get_path_style_unless_the_target_says_otherwise() {
        for endpoint in [
            "store.test:9000",
            "[2001:db8::1]",
            "s3-lb-1.eu-west-1.elb.amazonaws.com",
            "bucket.vpce-1.s3.eu-west-1.vpce.amazonaws.com",
            "s3.amazonaws.com.test",
        ] {
            assert_eq!(address(endpoint, "b", "r-1", None), format!("{endpoint}/b r-1"));
        }
        assert_eq!(address("store.test:81", "b", "", Some(false)), "b.store.test:81 us-east-1");
        assert_eq!(
            address("s3.amazonaws.com", "b", "", Some(true)),
            "s3.amazonaws.com/b us-east-1"
        );
        assert_eq!(address("oss.aliyuncs.com", "b", "r", None), "b.oss.aliyuncs.com r");
    }

    #[test]
    fn a_location_names_a_region() {
        let regions = ["EU", "ap-south-1", "", "other.test/"].map(region_of_location);
        assert_eq!(regions, ["eu-west-1", "ap-south-1", "", ""]);
    }
}
