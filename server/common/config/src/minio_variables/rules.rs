//! The variables of MinIO and of Bitnami's image that Basalt does not implement. The first rule
//! that matches applies. Variables of the settings in the catalog need a rule only if the setting's
//! description does not explain why they are ignored.

use std::time::Duration;

use super::Condition::{self, AsRootWith, NotOff, NotZero, Set, SetWith, SetWithout, ShorterThan};
use super::{Rule, Stop};

const LONGEST_TEMPORARY_CREDENTIALS: Duration = Duration::from_hours(365 * 24);

const fn ignored(names: &'static [&'static str], reason: &'static str) -> Rule {
    Rule { names, reason, stop: None }
}

const fn stops(
    names: &'static [&'static str],
    condition: Condition,
    reason: &'static str,
    remedy: &'static str,
) -> Rule {
    Rule { names, reason, stop: Some(Stop { condition, unless_off: None, remedy }) }
}

impl Rule {
    const fn unless_off(mut self, switch: &'static str) -> Self {
        if let Some(stop) = &mut self.stop {
            stop.unless_off = Some(switch);
        }
        self
    }
}

pub const RULES: &[Rule] = &[
    stops(
        &["KMS_SERVER", "SSE_VAULT_ENDPOINT"],
        Set,
        "Basalt cannot use this key service",
        "remove the service's variables, and use MINIO_KMS_SECRET_KEY, KES or Vault instead. Objects \
         that are encrypted under the service's keys must be copied",
    ),
    stops(
        &["KMS_MASTER_KEY", "SSE_MASTER_KEY"],
        SetWithout("KMS_SECRET_KEY"),
        "the server would run without a master key",
        "set the key in MINIO_KMS_SECRET_KEY as NAME:KEY, in base64 instead of hexadecimal",
    ),
    stops(
        &["SSE_AUTO_ENCRYPTION"],
        NotOff,
        "new objects would not be encrypted",
        "rename the variable to MINIO_KMS_AUTO_ENCRYPTION",
    ),
    stops(
        &["POLICY_PLUGIN_URL", "POLICY_OPA_URL", "IAM_OPA_URL"],
        Set,
        "Basalt would allow requests without asking this service",
        "express its rules as policies, and remove the variable",
    ),
    stops(
        &["IDENTITY_OPENID_VENDOR…"],
        Set,
        "access keys would stay valid after the provider has removed their user",
        "remove the variable, and delete the access keys of each user who leaves",
    )
    .unless_off("IDENTITY_OPENID_ENABLE…"),
    stops(
        &["ETCD_ENDPOINTS"],
        Set,
        "the users and policies in etcd would not apply",
        "move them with `mc admin cluster iam export` and `import`, and remove the variable",
    ),
    stops(
        &["STS_DURATION"],
        ShorterThan(LONGEST_TEMPORARY_CREDENTIALS),
        "temporary credentials would last as long as their client requests, up to 365 days",
        "remove the variable; policies can limit OpenID sessions with the condition key \
         sts:DurationSeconds",
    ),
    stops(
        &["IDENTITY_LDAP_STS_EXPIRY"],
        ShorterThan(LONGEST_TEMPORARY_CREDENTIALS),
        "LDAP users' temporary credentials would last as long as their client requests",
        "set the duration in the clients, and remove the variable",
    )
    .unless_off("IDENTITY_LDAP_ENABLE"),
    stops(
        &["AUDIT_LOGGER_HTTP_ENDPOINT…"],
        Set,
        "the endpoint would receive no audit entries",
        "rename the variable to MINIO_AUDIT_WEBHOOK_ENDPOINT",
    ),
    stops(
        &["AUDIT_WEBHOOK_CLIENT_CERT…", "AUDIT_WEBHOOK_CLIENT_KEY…"],
        SetWith("AUDIT_WEBHOOK_ENDPOINT…"),
        "Basalt sends no client certificate, so the endpoint would reject audit entries",
        "authenticate with MINIO_AUDIT_WEBHOOK_AUTH_TOKEN, and remove the variable",
    )
    .unless_off("AUDIT_WEBHOOK_ENABLE…"),
    stops(
        &["WORM"],
        NotOff,
        "objects could be overwritten and deleted",
        "use object lock with a default retention on each bucket, and remove the variable",
    ),
    stops(
        &["BROWSER_HSTS_SECONDS"],
        NotZero,
        "the console does not send Strict-Transport-Security",
        "add that header in a reverse proxy, and remove the variable",
    )
    .unless_off("BROWSER"),
    stops(
        &["INTERFACE"],
        Set,
        "the server would also listen on other network interfaces",
        "give --address and --console-address an address of that interface, or start the server \
         with `ip vrf exec`, and remove the variable",
    ),
    stops(
        &["USERNAME"],
        AsRootWith("GROUPNAME"),
        "the server would run as root instead of as this user",
        "start it as that user, for example with `docker run --user` or `user:` in a Compose file",
    ),
    ignored(&["IDENTITY_PLUGIN_URL"], "users cannot sign in through a plugin"),
    ignored(&["IDENTITY_TLS_ENABLE"], "users cannot sign in with client certificates"),
    ignored(&["GROUPNAME", "UID", "GID"], "the server keeps the user that started it"),
    ignored(
        &[
            "ETCD_…",
            "IAM_OPA_…",
            "IDENTITY_PLUGIN_…",
            "IDENTITY_TLS_…",
            "KMS_API_KEY",
            "KMS_ENCLAVE",
            "KMS_REPLICATE_KEYID",
            "KMS_SSE_KEY",
            "POLICY_OPA_…",
            "POLICY_PLUGIN_…",
        ],
        "options of a service that is not enabled",
    ),
    ignored(
        &["NOTIFY_ELASTICSEARCH_…", "NOTIFY_MYSQL_…", "NOTIFY_NSQ_…"],
        "this kind of target is not supported, and receives no events",
    ),
    ignored(
        &[
            "LOGGER_WEBHOOK_CLIENT_CERT…",
            "LOGGER_WEBHOOK_CLIENT_KEY…",
            "NOTIFY_WEBHOOK_CLIENT_CERT…",
            "NOTIFY_WEBHOOK_CLIENT_KEY…",
        ],
        "Basalt sends no client certificate, so deliveries may fail",
    ),
    ignored(&["NOTIFY_NATS_STREAMING…"], "NATS Streaming is not supported; use JetStream"),
    ignored(&["LOGGER_WEBHOOK_PROXY…"], "webhooks use HTTP_PROXY and HTTPS_PROXY"),
    ignored(&["LOGGER_HTTP_ENDPOINT…"], "use MINIO_LOGGER_WEBHOOK_ENDPOINT instead"),
    ignored(&["LAMBDA_WEBHOOK_…"], "object lambda is not supported"),
    ignored(&["API_GZIP_OBJECTS"], "responses are not compressed"),
    ignored(&["API_SELECT_PARQUET"], "S3 Select is not supported"),
    ignored(&["API_OBJECT_MAX_VERSIONS"], "the number of versions is not limited"),
    ignored(&["API_SECURE_CIPHERS"], "Basalt offers only secure ciphers"),
    ignored(&["CERT_PASSWD"], "private.key must not be encrypted"),
    ignored(&["KMS_KES_KEY_PASSWORD"], "the key for KES must not be encrypted"),
    ignored(&["CROSSDOMAIN_XML"], "crossdomain.xml is not served"),
    ignored(&["DNS_WEBHOOK_ENDPOINT", "PUBLIC_IPS"], "buckets get no DNS records"),
    ignored(&["NTP_SERVER"], "object lock uses the system's clock"),
    ignored(&["IDENTITY_LDAP_SRV_RECORD_NAME"], "Basalt connects to the LDAP address directly"),
    ignored(&["IDENTITY_LDAP_USERNAME_FORMAT"], "LDAP users are found only by a search"),
    ignored(&["IDENTITY_LDAP_COMMENT", "IDENTITY_OPENID_COMMENT…"], "comments are not used"),
    ignored(
        &["BROWSER_CONTENT_SECURITY_POLICY", "BROWSER_REFERRER_POLICY"],
        "the console allows only its own origin, and sends no referrer",
    ),
    ignored(
        &[
            "BROWSER_HSTS_…",
            "BROWSER_LOGIN_ANIMATION",
            "CONSOLE_DEBUG_LOGLEVEL",
            "LOG_QUERY_…",
            "PROMETHEUS_AUTH_TOKEN",
            "PROMETHEUS_EXTRA_LABELS",
            "PROMETHEUS_JOB_ID",
            "PROMETHEUS_URL",
        ],
        "options of MinIO's console",
    ),
    ignored(&["PROMETHEUS_OPEN_METRICS"], "metrics use the Prometheus text format"),
    ignored(
        &["LOG_COMPRESS", "LOG_DIR", "LOG_PREFIX", "LOG_SIZE"],
        "the log is written to standard error",
    ),
    ignored(
        &["DSYNC_TRACE", "HTTP_TRACE", "SERVER_DEBUG"],
        "use `mc admin trace` or BASALT_LOG instead",
    ),
    ignored(&["MEMLIMIT"], "use BASALT_MEMORY instead"),
    ignored(
        &[
            "CONN_USER_TIMEOUT",
            "DNS_CACHE_TTL",
            "IDLE_TIMEOUT",
            "LISTENERS",
            "MAX_IDLE_CONNS_PER_HOST",
            "READ_HEADER_TIMEOUT",
            "RECV_BUF_SIZE",
            "SEND_BUF_SIZE",
            "SHUTDOWN_TIMEOUT",
        ],
        "Basalt has its own timeouts and buffer sizes",
    ),
    ignored(&["FS_OSYNC"], "every write is flushed"),
    ignored(
        &["CI_CD", "ROOTDISK_THRESHOLD_SIZE", "ROOTDRIVE_THRESHOLD_SIZE"],
        "drives on the root file system are allowed",
    ),
    ignored(
        &["CRAWLER_…", "DELETE_CLEANUP_INTERVAL", "SYNC_BOOT", "_MINIO_…"],
        "options of MinIO's internals",
    ),
    ignored(&["UPDATE", "UPDATE_MINISIGN_PUBKEY"], "Basalt never updates itself"),
    ignored(
        &[
            "CALLHOME_…",
            "SUBNET_…",
            "OPERATOR_VERSION",
            "PCF_TILE_VERSION",
            "VSPHERE_PLUGIN_VERSION",
        ],
        "Basalt never contacts MinIO's services",
    ),
    ignored(&["FORCE_NEW_KEYS…"], "the root credentials always come from their variables"),
    ignored(
        &[
            "APACHE_…",
            "BASE_DIR",
            "BIN_DIR",
            "DAEMON_GROUP",
            "DAEMON_USER",
            "LOG_FILE",
            "LOGS_DIR",
            "PID_FILE",
            "SECRETS_DIR",
            "SKIP_CLIENT…",
            "STARTUP_TIMEOUT…",
            "TMP_DIR",
        ],
        "options of the scripts in Bitnami's image",
    ),
];
