//! Valid request bodies, into which hostile values are put.

use basalt_admin::calls::archive;
use basalt_config::catalog::subsystems;
use basalt_s3::testing::tarballs::tar;

use super::inputs::Inputs;
use super::routes::Route;

pub(super) const POLICY: &str = r#"{"Version":"2012-10-17","Statement":[{"Sid":"a","Effect":"Allow",
    "Action":["s3:*"],"Resource":["arn:aws:s3:::bucket/*"],"Condition":{"NumericLessThan":{"s3:max-keys":"5"},
    "DateLessThan":{"aws:CurrentTime":"2030-01-01T00:00:00Z"},"IpAddress":{"aws:SourceIp":"127.0.0.0/8"}}}]}"#;
pub(super) const PUBLIC: &str = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":"*",
    "Action":["s3:*"],"Resource":["arn:aws:s3:::bucket","arn:aws:s3:::bucket/*"]}]}"#;
pub(super) const USER: &str = r#"{"secretKey":"a long secret","status":"enabled"}"#;
pub(super) const GROUP: &str = r#"{"group":"team","members":["bob"],"isRemove":false}"#;
pub(super) const TARGET: &str = r#"{"endpoint":"other.test","targetbucket":"bucket","type":"replication",
    "credentials":{"accessKey":"$root","secretKey":"$secret"},"secure":false,"path":"auto","region":"us-east-1",
    "bandwidthlimit":1000000000,"healthCheckDuration":1000000000,"replicationSync":false}"#;
pub(super) const TIER: &str = r#"{"Version":"v1","Type":"minio","Name":"COLD","MinIO":{"Endpoint":"http://tier.test",
    "AccessKey":"$root","SecretKey":"$secret","Bucket":"cold","Prefix":"p/","Region":"us-east-1"}}"#;
pub(super) const REPLICATION: &str = "<ReplicationConfiguration><Rule><ID>a</ID><Status>Enabled</Status>\
    <Priority>1</Priority><Filter><Prefix>k</Prefix></Filter><ExistingObjectReplication><Status>Enabled</Status>\
    </ExistingObjectReplication><Destination><Bucket>$arn</Bucket><StorageClass>STANDARD</StorageClass>\
    </Destination></Rule></ReplicationConfiguration>";
pub(super) const LDAP: &str = "server_addr=directory.test user_dn_search_base_dn=dc=test \
    user_dn_search_filter=(uid=%s) group_search_base_dn=dc=test group_search_filter=(member=%d)";

/// By parts of route names. A route gets one of those that match, or any if none does.
const DOCUMENTS: &[(&str, &str)] = &[
    ("PutObject PutPart PutTarball", "data"),
    (
        "CreateBucket",
        "<CreateBucketConfiguration><LocationConstraint>r</LocationConstraint></CreateBucketConfiguration>",
    ),
    (
        "Tags tagging.xml",
        "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>",
    ),
    (
        "Versioning",
        "<VersioningConfiguration><Status>Enabled</Status><ExcludedPrefixes><Prefix>a</Prefix></ExcludedPrefixes></VersioningConfiguration>",
    ),
    (
        "DeleteObjects",
        "<Delete><Quiet>false</Quiet><Object><Key>key</Key><VersionId>null</VersionId></Object><Object><Key>a</Key><ETag>e</ETag></Object></Delete>",
    ),
    (
        "CompleteUpload",
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>8d777f385d3dfec8815d20f7496026dc</ETag></Part></CompleteMultipartUpload>",
    ),
    (
        "Lifecycle",
        "<LifecycleConfiguration><Rule><ID>a</ID><Status>Enabled</Status><Filter><And><Prefix>k</Prefix><ObjectSizeGreaterThan>1</ObjectSizeGreaterThan>\
        <ObjectSizeLessThan>9</ObjectSizeLessThan></And></Filter><Expiration><Days>1</Days></Expiration><NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>\
        <NewerNoncurrentVersions>1</NewerNoncurrentVersions></NoncurrentVersionExpiration></Rule></LifecycleConfiguration>",
    ),
    (
        "Lifecycle",
        "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/><Expiration><Date>2030-01-01T00:00:00Z</Date></Expiration>\
        <AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload></Rule></LifecycleConfiguration>",
    ),
    ("PutReplication", REPLICATION),
    (
        "Encryption",
        "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>aws:kms</SSEAlgorithm>\
        <KMSMasterKeyID>my-key</KMSMasterKeyID></ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>",
    ),
    (
        "PutLock",
        "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention><Mode>GOVERNANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>",
    ),
    (
        "Retention",
        "<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>2030-01-01T00:00:00Z</RetainUntilDate></Retention>",
    ),
    ("LegalHold", "<LegalHold><Status>ON</Status></LegalHold>"),
    ("Restore", "<RestoreRequest><Days>1</Days></RestoreRequest>"),
    (
        "Cors",
        "<CORSConfiguration><CORSRule><ID>a</ID><AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin><AllowedHeader>*</AllowedHeader>\
        <ExposeHeader>etag</ExposeHeader><MaxAgeSeconds>1</MaxAgeSeconds></CORSRule></CORSConfiguration>",
    ),
    (
        "Ownership",
        "<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule></OwnershipControls>",
    ),
    (
        "PublicAccess",
        "<PublicAccessBlockConfiguration><BlockPublicAcls>true</BlockPublicAcls></PublicAccessBlockConfiguration>",
    ),
    (
        "Notification",
        "<NotificationConfiguration><QueueConfiguration><Id>a</Id><Queue>arn:minio:sqs::hook:webhook</Queue><Event>s3:ObjectCreated:*</Event>\
        <Filter><S3Key><FilterRule><Name>prefix</Name><Value>k</Value></FilterRule></S3Key></Filter></QueueConfiguration></NotificationConfiguration>",
    ),
    ("BucketPolicy", PUBLIC),
    ("canned-policy", POLICY),
    ("add-user", USER),
    ("group-members", GROUP),
    (
        "add-service-account",
        r#"{"targetUser":"bob","accessKey":"another","secretKey":"a long secret","name":"n","description":"d","expiration":"2013-06-01T00:00:00Z"}"#,
    ),
    (
        "update-service-account",
        r#"{"newSecretKey":"a long secret","newStatus":"on","newName":"n","newDescription":"d","newExpiration":"2013-06-01T00:00:00Z"}"#,
    ),
    ("attach detach", r#"{"policies":["own"],"user":"bob"}"#),
    ("attach detach", r#"{"policies":["own"],"group":"team"}"#),
    ("quota", r#"{"quota":100000,"size":0,"rate":0,"quotatype":"hard"}"#),
    ("remote-target", TARGET),
    ("v3/tier", TIER),
    ("tier/", r#"{"access":"$root","secret":"$secret"}"#),
    ("heal/", r#"{"recursive":true,"dryRun":false,"scanMode":1,"pool":0,"set":0}"#),
    ("idp-config/ldap", LDAP),
    (
        "idp-config/openid",
        "config_url=http://other.test/id client_id=a client_secret=b role_policy=own scopes=a",
    ),
    (
        "replication/add",
        r#"[{"name":"a","endpoints":"http://other.test","accessKey":"$root","secretKey":"$secret"},
        {"name":"b","endpoints":"http://tier.test","accessKey":"$root","secretKey":"$secret"}]"#,
    ),
    ("replication/remove", r#"{"sites":["a"],"all":false}"#),
    (
        "replication/edit resync",
        r#"{"deploymentID":"a","endpoint":"http://other.test","sync":"enable","defaultbandwidth":{"bandwidthLimitPerBucket":1,"set":true}}"#,
    ),
    (
        "import-iam",
        r#"{"users.json":{"eve":{"secretKey":"a long secret","status":"enabled"}},"groups.json":{"crew":{"version":1,"status":"enabled","members":["bob"]}},
        "user_mappings.json":{"bob":{"version":1,"policy":"own","updatedAt":"2013-01-01T00:00:00Z"}},"svcaccts.json":{"imported":{"parent":"bob",
        "accessKey":"imported","secretKey":"a long secret","status":"on","name":"n","description":"d","expiration":"2030-01-01T00:00:00Z"}}}"#,
    ),
    (
        "import-bucket",
        r#"{"quota.json":{"quota":100000,"quotatype":"hard"},"bucket-targets.json":{"targets":[{"endpoint":"other.test",
        "targetbucket":"b","type":"replication","arn":"arn:minio:replication::a:b","credentials":{"accessKey":"$root","secretKey":"$secret"}}]}}"#,
    ),
];

pub(super) fn of(route: &Route, inputs: &Inputs) -> String {
    let name = route.name();
    if name.contains("config") && !name.contains("idp-config") {
        return setting(inputs);
    }
    let matches = |(parts, _): &&(&str, &str)| parts.split(' ').any(|part| name.contains(part));
    let own: Vec<_> = DOCUMENTS.iter().filter(matches).copied().collect();
    inputs.pick(if own.is_empty() { DOCUMENTS } else { &own }).1.to_owned()
}

/// Any setting of the catalog, except those that name a place on the real file system.
fn setting(inputs: &Inputs) -> String {
    let subsystem = inputs.pick(subsystems());
    let is_path =
        |key: &str| ["_dir", "_cert", "_key", "_file"].iter().any(|end| key.ends_with(end));
    let keys = subsystem.settings.iter().map(|setting| setting.key).filter(|key| !is_path(key));
    let key = inputs.pick(&Vec::from_iter(keys.chain(["comment"]))).to_owned();
    let endpoint = subsystem.setting("endpoint").map_or("", |_| " endpoint=http://other.test");
    format!("{}{endpoint} {key}=1", subsystem.name)
}

/// Puts a document into an archive if the route takes one. The members of an import's document are its files.
pub(super) fn packed(route: &Route, document: Vec<u8>) -> Vec<u8> {
    let name = route.name();
    let folder = if name.contains("import-iam") { "iam-assets" } else { "bucket" };
    match serde_json::from_slice::<serde_json::Map<String, serde_json::Value>>(&document) {
        Ok(files) if name.contains("import-") => archive::write(
            files.iter().map(|(file, json)| (format!("{folder}/{file}"), json.to_string().into())),
        ),
        _ if name.contains("PutTarball") => tar(&[(b'0', "file", &document[..])]),
        _ => document,
    }
}
