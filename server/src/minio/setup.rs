//! What a takeover needs from the environment, and the refusals that a node can decide by itself
//! before it examines its drives.

use std::fmt;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use basalt_admin::minio_import::{Accepted, Setup};
use basalt_cluster::takeover::description::{Description, KeyFingerprint};
use basalt_cluster::takeover::fence::{self, SYSTEM_DIRECTORY};
use basalt_cluster::takeover::survey::refused;
use basalt_config::confirmation::StartupCheck;
use basalt_config::error::CommandError;
use basalt_encoding::hex::hex_into;
use basalt_engine::runtime::CoreRuntime;
use basalt_kms::KmsConfig;
use basalt_minio::{Deployment, Drives, Keys, Layout};
use basalt_settings::BaseConfig;
use basalt_transport::http_transport;
use sha2::{Digest, Sha256};

use crate::config::Settings;
use crate::credentials::Credentials;

/// The name of the fingerprint, without a digest, that records the use of KES.
const KES: &str = "KES";

/// The secrets that open MinIO's files, and the names that the import must respect.
#[derive(Clone, Default)]
pub struct MinioSetup {
    root_user: String,
    root_password: String,
    /// The current one and the former one.
    master_keys: [Option<(String, [u8; 32])>; 2],
    kms: KmsConfig,
    file_users: Vec<String>,
    accepted: Accepted,
    pool_arguments: Vec<String>,
}

impl fmt::Debug for MinioSetup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MinioSetup").finish_non_exhaustive()
    }
}

impl MinioSetup {
    pub(crate) fn new(settings: &Settings, root: &Credentials) -> Self {
        Self {
            root_user: root.user.clone(),
            root_password: root.secret.clone(),
            master_keys: settings.sealing.master_keys(),
            kms: settings.kms.clone(),
            file_users: settings.users.iter().map(|user| user.name.clone()).collect(),
            accepted: settings.accepted.clone(),
            pool_arguments: settings
                .topology
                .pools
                .iter()
                .map(|pool| pool.argument.clone())
                .collect(),
        }
    }

    pub(crate) fn deployment(
        &self,
        runtime: &CoreRuntime,
        layout: Layout,
        drives: Rc<dyn Drives>,
    ) -> Deployment {
        let master_keys = self.master_keys.iter().flatten().cloned().collect();
        let keys = Keys::new(&self.root_user, &self.root_password, master_keys);
        let connect = |trust| http_transport::transport(runtime, trust);
        Deployment::new(layout, drives, keys)
            .with_kes(self.kms.for_takeover(&runtime.clone().into(), &connect))
    }

    pub(crate) fn for_import(&self, base_config: &Arc<BaseConfig>) -> Setup {
        Setup {
            root_user: self.root_user.clone(),
            file_users: self.file_users.clone(),
            master_key: self.master_keys[0].as_ref().map(|(name, _)| name.clone()),
            has_key_service: self.kms.has_service(),
            base_config: Arc::clone(base_config),
            accepted: self.accepted.clone(),
            pool_arguments: self.pool_arguments.clone(),
        }
    }

    pub(crate) fn fingerprints(&self) -> Vec<KeyFingerprint> {
        let fingerprint = |(name, key): &(String, [u8; 32])| {
            let hash = Sha256::new_with_prefix("basalt minio master key").chain_update(key);
            let mut digest = String::new();
            hex_into(&hash.finalize()[..8], &mut digest);
            KeyFingerprint { name: name.clone(), digest }
        };
        let kes = self
            .kms
            .has_kes()
            .then(|| KeyFingerprint { name: KES.to_owned(), digest: String::new() });
        self.master_keys.iter().flatten().map(fingerprint).chain(kes).collect()
    }

    /// Unconverted objects are encrypted under the keys of the takeover, whatever is current now.
    pub(crate) fn require_master_keys(&self, minio: &Description) -> Result<(), CommandError> {
        let own = self.fingerprints();
        match minio.master_keys.iter().find(|key| !own.contains(key)) {
            None => Ok(()),
            Some(missing) if missing.digest.is_empty() => Err(CommandError::usage(
                "KES is not configured",
                "objects in MinIO's files need it until conversion has finished",
                "set the MINIO_KMS_KES_ variables as they were for MinIO",
            )),
            Some(missing) => Err(CommandError::usage(
                format!("MinIO's master key {} is missing or has another value", missing.name),
                "objects in MinIO's files need it until conversion has finished",
                "set it as MINIO_KMS_SECRET_KEY, or as BASALT_KMS_SECRET_KEY_OLD beside a new key",
            )),
        }
    }
}

/// Returns whether this start may take over the MinIO drives among this node's `paths`.
pub(crate) fn may_take_over(
    settings: &Settings,
    paths: &[PathBuf],
    is_first_start: bool,
) -> Result<bool, CommandError> {
    if fence::finish_revert(paths)? {
        return Err(CommandError::usage(
            "the drives were returned to MinIO",
            "a revert was interrupted, and is now complete on this node",
            "run `basalt minio revert --offline` on any other node, then start MinIO",
        ));
    }
    let has_minio = || paths.iter().any(|path| path.join(SYSTEM_DIRECTORY).exists());
    if !(is_first_start && settings.confirmed.contains(&StartupCheck::Minio) && has_minio()) {
        return Ok(false);
    }
    if let Some(missing) = paths.iter().find(|path| !path.exists()) {
        let remedy =
            "correct the path or mount the drive; for a lost drive, create an empty directory";
        return Err(refused(format!("{} does not exist", missing.display()), remedy));
    }
    root_credentials(settings).map(|_| true)
}

pub(super) fn root_credentials(settings: &Settings) -> Result<&Credentials, CommandError> {
    settings.credentials.as_ref().ok_or_else(|| {
        CommandError::usage(
            "MinIO's root credentials are not set",
            "MinIO does not store them on its drives, and Basalt has no default credentials",
            "set MINIO_ROOT_USER and MINIO_ROOT_PASSWORD as for MinIO; its default for both is minioadmin",
        )
    })
}
