//! The files of a key regardless of any quorum, with which an interrupted removal is finished.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::join_all;

use super::{Call, only_drive_failed};
use crate::message::Found;
use crate::metadata::container::Parser;
use crate::object::PLAIN_DRIVE;
use crate::quorum::{SetVotes, Vote};
use crate::version::Name;
use crate::{Deployment, DriveError, DriveId, Error, KeyFiles, Kind, Object, Result, path};

type Files = Vec<(DriveId, KeyFiles)>;

impl Deployment {
    /// The key's files in all pools. Fails only if a drive is offline.
    pub fn files_of(&self, bucket: &str, key: &[u8]) -> Call<Files> {
        let (this, name) = (self.clone(), Name::new(bucket, key));
        match self.layout().kind {
            Kind::Erasure => this.coded_files(name).boxed_local(),
            Kind::Plain => this.plain_files(name).boxed_local(),
        }
    }

    async fn coded_files(self, name: Arc<Name>) -> Result<Files> {
        let (mut object, mut parser) = (Object::default(), Parser::default());
        for set in self.sets_of(&name.key) {
            let asked = self.drives_of(set).into_iter().map(|drive| self.ask_key(drive, &name));
            let replies = join_all(asked).await;
            let votes = replies.iter().map(|reply| match reply {
                Ok((found, healing)) => Vote::new(found, *healing, replies.len(), &mut parser),
                Err(error) => Vote::failed(error),
            });
            let set = SetVotes { set, name: name.clone(), votes: votes.collect() };
            if set.votes.iter().any(Vote::is_open) {
                return Err(set.unavailable());
            }
            let longest = set.votes.iter().map(Vote::records).max_by_key(|records| records.len());
            object.add_files(self.layout(), &set, longest.unwrap_or_default());
        }
        Ok(object.files)
    }

    async fn plain_files(self, name: Arc<Name>) -> Result<Files> {
        let mut files = KeyFiles::default();
        match self.ask_key(PLAIN_DRIVE, &name).await {
            Ok((Found::Plain { .. }, _)) => files.data.push(path::join(&name.bucket, &name.key)),
            Ok((Found::Nothing, _)) => {}
            Ok((Found::Failed(Error::Unavailable(cause)), _)) | Err(DriveError::Offline(cause)) => {
                return Err(Error::Unavailable(cause));
            }
            _ => return Ok(Files::new()),
        }
        let fs_json = path::fs_json(&name.bucket, &name.key);
        if path::is_valid(&fs_json) {
            let read = self.ask_range(PLAIN_DRIVE, fs_json.clone(), None, 0..1).await;
            files.metadata.extend(read.map_err(only_drive_failed)?.map(|_| fs_json));
        }
        Ok(Vec::from_iter((files != KeyFiles::default()).then_some((PLAIN_DRIVE, files))))
    }
}
