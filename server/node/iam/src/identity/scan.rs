//! Lists the IAM records of one kind, with their pending restrictions applied.

use std::marker::PhantomData;

use basalt_store::{Restrictions, Values};
use bytes::Bytes;

use super::records::{IamRecord, OF_ROOT};
use super::{Error, Identities, NO_BUCKET, Result, decode, name_of};

/// Iterates in name order, and holds only one page of records at a time.
pub struct Records<'a, T> {
    identities: &'a Identities,
    restrictions: Restrictions,
    values: Values,
    /// A record must contain one of these JSON strings.
    wanted: Option<Vec<Vec<u8>>>,
    kind: PhantomData<T>,
}

impl<T: IamRecord> Records<'_, T> {
    /// Skips the records that contain none of these strings anywhere. They are not decoded, which
    /// keeps large lists cheap.
    #[must_use]
    pub fn containing(self, texts: &[&str]) -> Self {
        let written = |text: &&str| serde_json::to_vec(text).expect("a text");
        // Root's records may be stored under an earlier name of root.
        let of_root = texts.contains(&self.identities.root()).then_some(&OF_ROOT);
        Self { wanted: Some(texts.iter().chain(of_root).map(written).collect()), ..self }
    }

    /// The next record and its name. Its secret is not decrypted and is left empty.
    pub async fn next(&mut self) -> Result<Option<(String, T)>> {
        let Some((name, bytes)) = self.next_stored().await? else { return Ok(None) };
        let (record, _) = decode(&name, &bytes, &self.identities.root)?;
        Ok(Some((name, record)))
    }

    /// As [`Self::next`], with the secret. The inner error is about this record alone, which is
    /// damaged or encrypted with a lost key.
    pub async fn next_decrypted(&mut self) -> Result<Option<(String, Result<T>)>> {
        let Some((name, bytes)) = self.next_stored().await? else { return Ok(None) };
        let record = self.identities.open(&name, &bytes).await;
        let is_of_record = |error: &Error| match error {
            Error::Unclear { what, .. } => *what == name_of::<T>(&name),
            other => *other == Error::Sealed,
        };
        match record {
            Err(error) if !is_of_record(&error) => Err(error),
            record => Ok(Some((name, record))),
        }
    }

    /// The names of the records that are `wanted`.
    pub async fn names(mut self, wanted: impl Fn(&T) -> bool) -> Result<Vec<String>> {
        let mut names = Vec::new();
        while let Some((name, record)) = self.next().await? {
            names.extend(wanted(&record).then_some(name));
        }
        Ok(names)
    }

    async fn next_stored(&mut self) -> Result<Option<(String, Bytes)>> {
        while let Some((name, bytes)) = self.values.next(&self.identities.store.values()).await? {
            let bytes = self.restrictions.apply(NO_BUCKET, &name_of::<T>(&name), Some(bytes));
            if let Some(bytes) = bytes.filter(|bytes| self.is_wanted(bytes)) {
                return Ok(Some((name, bytes)));
            }
        }
        Ok(None)
    }

    fn is_wanted(&self, record: &[u8]) -> bool {
        let contains = |text: &Vec<u8>| record.windows(text.len()).any(|at| at == text);
        self.wanted.as_ref().is_none_or(|texts| texts.iter().any(contains))
    }

    async fn collect(mut self) -> Result<Vec<(String, T)>> {
        let mut found = Vec::new();
        while let Some(record) = self.next().await? {
            found.push(record);
        }
        Ok(found)
    }
}

impl Identities {
    pub async fn records<T: IamRecord>(&self) -> Result<Records<'_, T>> {
        let restrictions = self.store.values().records().restrictions().await?;
        let values = self.store.values().scan(T::FOLDER);
        Ok(Records { identities: self, restrictions, values, wanted: None, kind: PhantomData })
    }

    /// All [`Self::records`] at once, without their secrets.
    pub async fn list<T: IamRecord>(&self) -> Result<Vec<(String, T)>> {
        self.records().await?.collect().await
    }

    /// As [`Self::list`], for the records [`Records::containing`] one of these strings.
    pub async fn list_with<T: IamRecord>(&self, texts: &[&str]) -> Result<Vec<(String, T)>> {
        self.records().await?.containing(texts).collect().await
    }

    /// As [`Self::list`], with their secrets. A locked secret is left empty.
    pub async fn list_decrypted<T: IamRecord>(&self) -> Result<Vec<(String, T)>> {
        let mut found = Vec::new();
        self.for_each_decrypted("", |name, record| found.push((name, record))).await?;
        Ok(found)
    }
}
